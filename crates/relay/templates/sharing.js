// Passes a text on to another app or device: by the clipboard, or as a QR code. Also loads the library.

/// <reference path="./page.d.ts" />
/* global $, button, element */

const SVG = 'http://www.w3.org/2000/svg'
/** The white margin that scanners need around a QR code, in modules (ISO/IEC 18004). */
const QR_BORDER = 4
const COPIED_MS = 2000
const LIBRARY_LOAD_MS_MAX = 15_000

/** @type {Promise<Library> | undefined} */
let libraryLoad

/**
 * The third-party code. Most visitors never need it, so the page only has its `script` element ready.
 * @returns {Promise<Library>}
 */
export function loadLibrary() {
  libraryLoad ??= new Promise((resolve, reject) => {
    const script = /** @type {HTMLScriptElement} */ (fromTemplate('library'))
    const fail = () => {
      clearTimeout(timer)
      libraryLoad = undefined
      script.remove()
      reject(new Error('A part of this page could not be loaded. Check your connection, and reload the page.'))
    }
    const timer = setTimeout(fail, LIBRARY_LOAD_MS_MAX)
    script.onerror = fail
    script.onload = () => {
      clearTimeout(timer)
      resolve(window.pageLibrary)
    }
    document.head.append(script)
  })
  return libraryLoad
}

/**
 * A copy of the element in a `template`.
 * @param {string} id
 * @returns {Element}
 */
export function fromTemplate(id) {
  const { content } = /** @type {HTMLTemplateElement} */ ($(id))
  return document.importNode(content.children[0], true)
}

/**
 * @param {Library} library
 * @param {string} text
 * @param {string} label What screen readers call the picture.
 * @returns {SVGElement}
 */
export function qrCode(library, text, label) {
  const { data, size } = library.encodeQr(text, { border: QR_BORDER, boostEcc: true })
  const squares = data.flatMap((row, y) => row.map((isDark, x) => (isDark ? `M${x} ${y}h1v1h-1z` : '')))
  const path = document.createElementNS(SVG, 'path')
  path.setAttribute('d', squares.join(''))
  const picture = document.createElementNS(SVG, 'svg')
  picture.setAttribute('class', 'qr')
  picture.setAttribute('viewBox', `0 0 ${size} ${size}`)
  picture.setAttribute('role', 'img')
  picture.setAttribute('aria-label', label)
  picture.append(path)
  return picture
}

/**
 * Shows a text beside a button that copies it.
 * @param {string} name What the text is, such as "the link".
 * @param {string} text
 * @returns {HTMLElement}
 */
export function copyField(name, text) {
  const shown = element('code', text)
  const copy = button('', async () => {
    label((await copyTextOf(shown)) ? 'Copied' : 'Selected')
    setTimeout(() => label('Copy'), COPIED_MS)
  })
  /** @param {string} verb */
  const label = verb => {
    copy.textContent = verb
    copy.setAttribute('aria-label', `${verb} ${name}`)
  }
  label('Copy')
  return element('div.copy-field', shown, copy)
}

/**
 * @param {HTMLElement} node
 * @returns {Promise<boolean>} False if the text could only be selected.
 */
async function copyTextOf(node) {
  try {
    await navigator.clipboard.writeText(node.textContent)
    return true
  } catch {
    // Without HTTPS there is no clipboard.
    getSelection()?.selectAllChildren(node)
    return document.execCommand('copy')
  }
}
