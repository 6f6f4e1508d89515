// What notes.js uses of the scripts before it. The relay joins them all into one module.

interface NostrEvent {
  id: string
  pubkey: string
  created_at: number
  kind: number
  tags: string[][]
  content: string
}

// nostr.js

declare function findTag(event: NostrEvent, name: string): string[] | undefined
declare function subscribe(
  filters: object[],
  handler: { EVENT(event: NostrEvent): void; EOSE(): void; CLOSED(reason: string): void },
): () => void

// elements.js

declare const names: Map<string, string>
declare function element(name: string, ...children: (Node | string)[]): HTMLElement
declare function folded(title: Node | string, content: () => Node): HTMLElement
declare function person(pubkey: string): HTMLElement
declare function richText(text: string): HTMLElement
