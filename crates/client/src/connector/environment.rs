//! The proxy variables and certificates of one process, for another that connects on its behalf.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::ConnectionError;
use super::tls::Certificates;

/// Everything that a [`Connector`](super::Connector) reads from its process and from files. It has
/// no `Debug`, because a proxy variable may hold a password.
#[derive(Clone, Serialize, Deserialize)]
pub struct Environment {
    pub(super) proxy_variables: BTreeMap<String, String>,
    pub(super) certificates: Certificates,
}

impl Environment {
    /// Reads this process's proxy variables, the system's certificate authorities, and the
    /// certificates in the PEM file `ca`.
    pub fn capture(ca: Option<&Path>) -> Result<Self, ConnectionError> {
        let mut proxy_variables = BTreeMap::new();
        for (name, value) in std::env::vars_os() {
            let name = name.to_string_lossy();
            if name.to_ascii_lowercase().ends_with("_proxy") {
                proxy_variables.insert(name.into_owned(), value.to_string_lossy().into_owned());
            }
        }
        Ok(Self { proxy_variables, certificates: Certificates::read(ca)? })
    }
}
