//! The settings that [`Config`] cannot hold, because a new field would break its struct literals.
//!
//! Declare every new setting here. A field is named like its environment variable, so
//! `auth_republish` is `republish` in the `[auth]` table.

use zeolite_proto::{EventRef, Reason};
use zeolite_settings::*;

use super::Config;

settings! {
/// The settings that were added after the fields of [`Config`] were frozen. The field
/// `auth_republish` is the setting `auth.republish`.
#[non_exhaustive]
pub struct ExtraSettings {
    /// Let mirrors copy what their upstreams serve only after authentication, even though anyone can
    /// read it on this relay. Private kinds stay private.
    auth_republish: bool = false, switch();
    /// The code that verifies events' signatures: our own, which is faster, or the k256 library.
    server_signature_verifier: SignatureVerifier = "builtin", one_of(&[
        ("builtin", SignatureVerifier::Builtin), ("k256", SignatureVerifier::K256)]);
} }

/// The values of `server.signature_verifier`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SignatureVerifier {
    /// The `bip340-batch` crate.
    Builtin,
    /// The `k256` crate, one signature at a time.
    K256,
}

// These methods name every field, so that a new setting doesn't compile until it has been considered.
impl ExtraSettings {
    /// Describes the settings that reject, leave out or remove events, for the rules digest. Each
    /// must be omitted while it has its default, or an upgrade would make every mirror resync.
    pub(super) fn changed_rules(&self) -> String {
        let Self { auth_republish, server_signature_verifier: _ } = self;
        let changed = [auth_republish.then_some(" auth.republish")];
        changed.into_iter().flatten().collect()
    }

    /// Applies the settings that restrict writes, for clients, mirrors and `import --policy`.
    pub(crate) fn check_write(&self, _event: EventRef<'_>) -> Result<(), Reason> {
        let Self { auth_republish: _, server_signature_verifier: _ } = self;
        Ok(())
    }
}

/// Lists the settings of both structs in display order, with each extra one at the end of its table.
pub(super) fn all_settings<'a>(
    config: &'a mut Config,
    extra: &'a mut ExtraSettings,
) -> Vec<Setting<'a>> {
    let mut settings = config.settings("");
    for setting in extra.settings("") {
        let (table, name) = setting.name.split_once('_').expect("a field is named TABLE_NAME");
        let last = settings.iter().rposition(|other| other.table == table);
        let key = format!("{table}.{name}");
        let setting = Setting { table: table.to_owned(), name, key, ..setting };
        settings.insert(last.map_or(settings.len(), |last| last + 1), setting);
    }
    settings
}
