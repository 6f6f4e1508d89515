//! Which addresses may be called because a stranger's list names them.

use crate::address::RelayAddress;

/// Why a relay in a list is not called, as a cause and a next step.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Forbidden(String);

/// Judges a URL by its text alone.
pub(crate) fn check_url(address: &RelayAddress) -> Result<(), Forbidden> {
    if address.is_loopback() { Err(Forbidden("it is private".into())) } else { Ok(()) }
}

/// Names the machine behind a URL, for bounds and pace.
pub(crate) fn host_key(address: &RelayAddress) -> String {
    if check_url(address).is_ok() {
        address.host().to_owned()
    } else {
        address.authority().to_owned()
    }
}
