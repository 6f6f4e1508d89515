//! The back ends with the processor's own instructions.

use bip340_batch::Backend;

/// Those that this processor has. Each of the others is reported as a skip of the running test.
pub(crate) fn available() -> Vec<Backend> {
    let mut available = Vec::new();
    for backend in Backend::ALL {
        if backend.is_available() {
            available.push(backend);
        } else {
            zeolite_testkit::skip_for_processor(&format!("the instructions of {backend:?}"));
        }
    }
    available
}
