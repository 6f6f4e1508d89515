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

/** An error from the relay, or about the connection to it. */
interface RelayError extends Error {
  /** The machine-readable start of the relay's reason, such as 'auth-required'. */
  prefix?: string
  isUnanswered?: boolean
}

/** Set by vendor/links.min.js. */
declare const linkLibrary: typeof import('../../../scripts/page/library/links.mjs')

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
declare function asSentence(text: string): string
declare function askRelay(query: string, options?: RequestInit): Promise<any>
declare function authenticate(): Promise<void>
declare function deniesAccess(error: RelayError): boolean
declare function disconnect(): void
declare function dryRun(method: string, ...params: string[]): Promise<any>
declare function isHex32(text: string): boolean
declare function nowInSeconds(): number
declare function publish(event: SignedEvent): Promise<{ isAccepted: boolean; reason: string }>
declare function readWithLogin(filter: object): Promise<NostrEvent[]>
declare function refuseSecret(text: string): void
declare function sendAdminRequest(request: object): Promise<Reply & { lists?: Reply[] }>
declare function storedEvents(filter: object): Promise<NostrEvent[]>
declare function subscribe(
  filters: object[],
  handler: { EVENT(event: NostrEvent): void; EOSE(): void; CLOSED(error: RelayError): void },
): () => void
declare function toHex(bytes: Uint8Array): string

// elements.js

type Child = Node | string | false | undefined

declare const names: Map<string, string>
declare function $(id: string): HTMLElement
declare function button(text: string, onclick: (event: MouseEvent) => unknown, className?: string): HTMLButtonElement
declare function element(name: string, ...children: (Child | Child[])[]): HTMLElement
declare function eventArticle(event: NostrEvent): HTMLElement
declare function eventContent(event: NostrEvent, limits: import('./text.js').TextLimits): HTMLElement
declare function folded(title: Node | string, content: () => Node): HTMLElement
declare function mention(uri: string): HTMLElement
declare function person(pubkey: string): HTMLElement
declare function plural(count: number, one: string, many?: string): string
declare function refreshNames(container: HTMLElement): void
declare function shortTime(seconds: number): string
declare function showStatus(line: HTMLElement, message: string | Node | Error): void

// visitor.js

declare function abortQuery(error: RelayError): void

// admin.js

declare function authorButtons(pubkey: string): Child[]
declare function banButtons(event: NostrEvent | { id: string }): Child[]
declare function entryRow(subject: Node, detail: Child[], buttons: Child[]): HTMLElement
declare function fieldForm(label: string, action: string, submit: (text: string) => unknown, input?: HTMLElement): HTMLElement
declare function shortCode(code: string): HTMLElement

// The typed scripts

declare const quoted: typeof import('./text.js').quoted
declare const shorten: typeof import('./text.js').shorten

declare const ReadStamp: typeof import('./freshness.js').ReadStamp
declare const announceChange: typeof import('./freshness.js').announceChange
declare const drawList: typeof import('./freshness.js').drawList
declare const isPaused: typeof import('./freshness.js').isPaused
declare const keepCurrent: typeof import('./freshness.js').keepCurrent
declare const onChange: typeof import('./freshness.js').onChange

type Reply = import('./actions.js').Reply
declare const actionButton: typeof import('./actions.js').actionButton
declare const attempt: typeof import('./actions.js').attempt
declare const entryList: typeof import('./actions.js').entryList
declare const isJustBanned: typeof import('./actions.js').isJustBanned
declare const perform: typeof import('./actions.js').perform
declare const reworded: typeof import('./actions.js').reworded
declare const showView: typeof import('./actions.js').showView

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
declare const parseUrl: typeof import('./remote-signer.js').parseUrl
declare const randomToken: typeof import('./remote-signer.js').randomToken
declare const signerRefusal: typeof import('./remote-signer.js').signerRefusal

declare const currentRemoteSigner: typeof import('./signer.js').currentRemoteSigner
declare const sign: typeof import('./signer.js').sign

declare const followNotes: typeof import('./notes.js').followNotes

declare const invitationForApps: typeof import('./join.js').invitationForApps
