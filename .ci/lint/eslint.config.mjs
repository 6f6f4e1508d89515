import js from '@eslint/js'
import globals from 'globals'

export default [
  js.configs.recommended,
  // Scripts in a crate are served to browsers. One names what it uses of others in a `global` comment.
  { files: ['crates/**'], languageOptions: { globals: globals.browser } },
  { ignores: ['crates/**'], languageOptions: { globals: globals.nodeBuiltin } },
  { files: ['**/*.cjs'], languageOptions: { globals: globals.node } },
  // These run in Node, and pass functions to a browser.
  { files: ['scripts/page/**'], languageOptions: { globals: globals.browser } },
]
