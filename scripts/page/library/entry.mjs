// What the page takes from libraries. `just page-library` bundles it into crates/relay/templates/vendor.

// Encryption (NIP-44) and Schnorr signatures, for the messages to a remote signer.
export { decrypt, encrypt, getConversationKey } from 'nostr-tools/nip44'
export { finalizeEvent, generateSecretKey, getPublicKey, verifyEvent } from 'nostr-tools/pure'
export { hexToBytes } from 'nostr-tools/utils'
// Browsers offer no SHA-256 to a page without HTTPS.
export { sha256 } from '@noble/hashes/sha2.js'
// QR codes, without dependencies.
export { encode as encodeQr } from 'uqr'
