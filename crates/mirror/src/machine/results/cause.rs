//! The causes of findings. `docs/reference/findings.md` is generated from this table.

use crate::settings::{Mode, Settings};

macro_rules! causes {
    ($($(#[doc = $meaning:literal])+ $cause:ident = $name:literal, $severity:ident;)+) => {
        /// Why events are missing, or may be. [`Finding::is_failure`](crate::Finding::is_failure) says whether
        /// that makes a mirror incomplete.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        #[derive(serde::Serialize, serde::Deserialize)]
        pub enum Cause {
            $($(#[doc = $meaning])+ $cause,)+
        }

        impl Cause {
            /// The cause's label in reports and metrics.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$cause => $name,)+
                }
            }

            /// Whether it fails a run with these settings.
            pub(super) fn is_failure(self, settings: &Settings) -> bool {
                match self {
                    $(Self::$cause => $severity(settings),)+
                }
            }
        }

        /// Each cause, its severity, and its meaning.
        #[cfg(test)]
        pub(super) const TABLE: &[(Cause, &str, &str)] =
            &[$((Cause::$cause, stringify!($severity), concat!($($meaning),+))),+];
    };
}

// The severities that the table below can name.

fn failure(_: &Settings) -> bool {
    true
}

fn note(_: &Settings) -> bool {
    false
}

fn failure_without_pagination(settings: &Settings) -> bool {
    settings.mode == Mode::Negentropy
}

fn failure_without_audits(settings: &Settings) -> bool {
    settings.live_only
}

fn failure_with_private(settings: &Settings) -> bool {
    settings.sends_private()
}

causes! {
    /// The relay requires authentication (NIP-42), or rejects the key. Whatever it serves without
    /// authentication is still copied. When collecting or uploading, a rejected key is a failure
    /// only if the relay then serves or accepts nothing.
    Login = "login", failure;
    /// NIP-77 does not work with this upstream, and `mode = "negentropy"` rules out falling back to
    /// pagination.
    NoNegentropy = "no_negentropy", failure;
    /// The upstream rejects a NIP-77 set as too large, and `mode = "negentropy"` rules out falling
    /// back to pagination.
    LargeSet = "large_set", failure;
    /// The local store, or the `--into` relay, is full or has failed.
    LocalFailure = "local_failure", failure;
    /// The run has left out events, because they would evict too much of the store's history. Later
    /// runs list them under `refused_here`.
    SizeLimit = "size_limit", failure;
    /// The upstream rejects a query, even when it is retried and split into smaller ones. The
    /// finding quotes the upstream's message.
    Refused = "refused", failure;
    /// The upstream ignores `until`, and has no usable NIP-77.
    IgnoresUntil = "ignores_until", failure;
    /// The upstream returns different results for the same query, or the two sides still differ
    /// after repeated comparisons.
    Unsteady = "unsteady", failure;
    /// The upstream returns empty results for queries that should match its events.
    EmptyAnswers = "empty_answers", failure;
    /// More events share one `created_at` second than the upstream returns for a single query.
    DenseSecond = "dense_second", failure;
    /// A relay responds with an error, or closes the connection, when the mirror sends it an event.
    NotAccepted = "not_accepted", failure;
    /// The upstream's NIP-77 sets omit events that it serves, so the mirror falls back to
    /// pagination. This is a failure with `mode = "negentropy"`.
    Contradicted = "contradicted", failure_without_pagination;
    /// The upstream rejects or ignores the live subscription, so new events arrive only at the next
    /// comparison. With `live_only`, this is a failure, and also reports a gap that the
    /// mirror could not close.
    NotLive = "not_live", failure_without_audits;
    /// Some events exceed the other relay's message size limit. The note lists the ids of the first
    /// ten.
    TooLarge = "too_large", note;
    /// The other relay, or the write policy plugin, rejects some events, or accepts public events
    /// and then does not serve them.
    RefusedThere = "refused_there", note;
    /// The upstream lists events but does not serve them, typically private messages, or
    /// it reports that more events are available after authentication, as with NIP-67's `auth` hint.
    Withheld = "withheld", note;
    /// The upstream returned no events at all, or no relay had any notes by a person you named.
    NothingShown = "nothing_shown", note;
    /// The filter includes messages, application data or drafts, but the mirror did not
    /// authenticate, or its key cannot read other people's messages. A client cannot tell how many
    /// of these events are hidden. If you asked for them explicitly, see `private_unread`.
    PrivateKinds = "private_kinds", note;
    /// The filter excludes deletion requests, or the upstream refuses to serve them.
    NoDeletions = "no_deletions", note;
    /// The mirror only sampled the history that an earlier run had read.
    PastNotRead = "past_not_read", note;
    /// Nothing was restored for a person, because a relay could not be read or none of their
    /// `write` relays responds.
    NotRestored = "not_restored", failure;
    /// The restore skipped events that no relay has served without authentication.
    HeldBack = "held_back", note;
    /// The restore skipped replaceable events, because the filter would hide any newer versions.
    UncheckedVersions = "unchecked_versions", note;
    /// The restore skipped replaceable events that no relay serves, because a newer version may have
    /// been deleted or have expired.
    MaybeWithdrawn = "maybe_withdrawn", note;
    /// The upstream refuses to serve some kinds, or requires authentication for them. The note
    /// lists them; other kinds are copied and streamed as usual. If it refuses every kind in the
    /// filter, the finding is the failure `refused`.
    RefusedKinds = "refused_kinds", note;
    /// Protected events (NIP-70), which only their authors may publish, were not copied. `--people`
    /// keeps those of the people you name. A members-only store, or `--trust`, keeps all of them.
    Protected = "protected", note;
    /// The local store's rules reject some events.
    RefusedHere = "refused_here", note;
    /// A person you named could not be read from any relay.
    PersonUnread = "person_unread", failure;
    /// One of several upstreams does not respond.
    RelayUnread = "relay_unread", failure;
    /// Some follows could not be read from any relay.
    FollowsUnread = "follows_unread", note;
    /// A person you named has an encrypted list of blocked relays, which the mirror cannot read.
    BlockListUnread = "block_list_unread", note;
    /// A list by a person you named has lost most of its entries.
    ShrunkList = "shrunk_list", note;
    /// After a restore, some events that were eligible to be sent are still on none of the `write`
    /// relays.
    OnNoRelay = "on_no_relay", failure;
    /// An inbox (`read`) relay of a person you named was not read completely, so replies and other
    /// mentions may be missing.
    InboxUnread = "inbox_unread", note;
    /// The upstream requires authentication for events that anyone could read on your relay, so they
    /// were left out. Private kinds are still copied.
    MembersOnly = "members_only", failure;
    /// Anyone can read your relay, so the mirror uses its key to download only private kinds. With
    /// `--into` and without `--private`, it uses the key only to write.
    PublicOnly = "public_only", note;
    /// Protected events (NIP-70), which only their authors may publish, were not uploaded. This is a
    /// failure with `private`. A relay's announcements of its own members (NIP-43) do not count.
    ProtectedThere = "protected_there", failure_with_private;
    /// Events of private kinds were not uploaded. Use `--private` to send them to your own replica.
    PrivateHeldBack = "private_held_back", note;
    /// The relay does not serve private kinds that you asked for, by naming them in the filter or by
    /// setting `private` on a mirror that downloads. The finding lists the kinds.
    PrivateUnread = "private_unread", failure;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_lists_every_finding() {
        let tables = ["failure", "note"].map(|wanted| {
            let is_wanted = |severity: &str| (severity == "failure") == (wanted == "failure");
            let causes = TABLE.iter().filter(|(_, severity, _)| is_wanted(severity));
            let rows: String = causes
                .map(|(cause, _, meaning)| format!("| `{}` |{meaning} |\n", cause.name()))
                .collect();
            format!("| {wanted} | what happened |\n|---|---|\n{rows}")
        });
        zeolite_testkit::check_tables("docs/reference/findings.md", &tables);
    }
}
