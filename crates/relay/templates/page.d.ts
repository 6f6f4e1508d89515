// What the typed scripts use of each other and of the untyped ones. The relay joins them all into one module,
// so a script imports nothing: `export` only marks what others use.

interface Draft {
  created_at: number
  kind: number
  tags: string[][]
  content: string
}

interface NostrEvent extends Draft {
  id: string
  pubkey: string
}

interface SignedEvent extends NostrEvent {
  sig: string
}

interface Signer {
  signEvent(draft: Draft): Promise<SignedEvent>
}

/** What the user connects a signer for. */
type Purpose = 'login' | 'admin' | 'join' | 'leave'

type Library = typeof import('../../../scripts/page/library/entry.mjs')

interface Window {
  /** The extension (NIP-07). */
  nostr?: Signer
  /** Set by vendor/library.min.js. */
  pageLibrary: Library
}

// nostr.js

declare const HTTP_URL: string
declare const RELAY_URL: string
declare const SOCKET_URL: string
declare function authenticate(): Promise<void>
declare function disconnect(): void
declare function findTag(event: NostrEvent, name: string): string[] | undefined
declare function isHex32(text: string): boolean
declare function manage(method: string, ...params: string[]): Promise<any>
declare function nowInSeconds(): number
declare function publish(event: SignedEvent): Promise<{ isAccepted: boolean; reason: string }>
declare function refuseSecret(text: string): void
declare function storedEvents(filter: object): Promise<NostrEvent[]>
declare function subscribe(
  filters: object[],
  handler: { EVENT(event: NostrEvent): void; EOSE(): void; CLOSED(reason: string): void },
): () => void
declare function toHex(bytes: Uint8Array): string

// elements.js

type Child = Node | string | false | undefined

declare const names: Map<string, string>
declare function $(id: string): HTMLElement
declare function button(text: string, onclick: () => unknown, className?: string): HTMLButtonElement
declare function element(name: string, ...children: (Child | Child[])[]): HTMLElement
declare function folded(title: Node | string, content: () => Node): HTMLElement
declare function person(pubkey: string): HTMLElement
declare function plural(count: number, one: string, many?: string): string
declare function richText(text: string): HTMLElement
declare function shorten(text: string, max: number): string
declare function shortTime(seconds: number): string
declare function showStatus(line: HTMLElement, message: string | Error): void

// admin.js

declare function askConfirmation(warning: [title: string, text: string], target: Node): Promise<string | null>
declare function attempt(task: () => Promise<string | void>): Promise<void>
declare function rows<Entry>(entries: Entry[], emptyText: string, row: (entry: Entry) => HTMLElement): HTMLElement
declare function shortCode(code: string): HTMLElement

// The typed scripts

declare const copyField: typeof import('./sharing.js').copyField
declare const fromTemplate: typeof import('./sharing.js').fromTemplate
declare const loadLibrary: typeof import('./sharing.js').loadLibrary
declare const qrCode: typeof import('./sharing.js').qrCode

declare const SignerSocket: typeof import('./signer-socket.js').SignerSocket

type RemoteSigner = import('./remote-signer.js').RemoteSigner
declare const APPROVAL_MS_MAX: number
declare const RemoteSigner: typeof import('./remote-signer.js').RemoteSigner
declare const parseBunkerAddress: typeof import('./remote-signer.js').parseBunkerAddress
declare const parseObject: typeof import('./remote-signer.js').parseObject
declare const randomToken: typeof import('./remote-signer.js').randomToken
declare const signerRefusal: typeof import('./remote-signer.js').signerRefusal

declare const currentRemoteSigner: typeof import('./signer.js').currentRemoteSigner
declare const sign: typeof import('./signer.js').sign

declare const followNotes: typeof import('./notes.js').followNotes

declare const invitationForApps: typeof import('./join.js').invitationForApps
