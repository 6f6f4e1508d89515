// Finds the links in notes. `just page-library` bundles it into crates/relay/templates/vendor.

export { LinkifyIt } from 'linkify-it'
