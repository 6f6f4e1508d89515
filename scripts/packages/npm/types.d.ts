/** The path of the program zeolite-relay. */
export const program: string;

export interface TemporaryRelay {
  /** Where the relay listens, as `ws://127.0.0.1:PORT`. */
  url: string;
  /** Resolves when the relay has ended and its store is removed. */
  stop: () => Promise<void>;
}

/**
 * Runs `zeolite-relay --temporary` with these arguments, and resolves when it is ready.
 * The relay logs to standard error. The promise is rejected if it does not start.
 */
export function temporaryRelay(...args: string[]): Promise<TemporaryRelay>;
