//! The causes of findings. `docs/reference/findings.md` is written from this table.

macro_rules! causes {
    ($($(#[doc = $meaning:literal])+ $cause:ident = $name:literal, $severity:ident;)+) => {
        /// Why events are missing, or may be. [`Finding::is_failure`](crate::Finding::is_failure) says whether
        /// that makes a mirror incomplete.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Cause {
            $($(#[doc = $meaning])+ $cause,)+
        }

        impl Cause {
            /// The name in reports and metrics.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$cause => $name,)+
                }
            }
        }

        /// The name of each cause, its usual severity, and its meaning.
        #[cfg(test)]
        const TABLE: &[(&str, &str, &str)] = &[$(($name, stringify!($severity), concat!($($meaning),+))),+];
    };
}

causes! {
    /// A relay requires a login, or refuses the key. What it serves without the login is copied. For a
    /// collector or an upload, a refused key counts only if the relay then serves or takes nothing.
    Login = "login", failure;
    /// NIP-77 does not work, and `mode = "negentropy"` allows nothing else.
    NoNegentropy = "no_negentropy", failure;
    /// The upstream refuses a NIP-77 set as too large, and `mode = "negentropy"` allows nothing else.
    LargeSet = "large_set", failure;
    /// The store, or the relay of `--into`, is full or fails.
    LocalFailure = "local_failure", failure;
    /// The upstream refuses a query, also later and in smaller pieces. The finding quotes the refusal.
    Refused = "refused", failure;
    /// The upstream ignores `until`, and has no usable NIP-77.
    IgnoresUntil = "ignores_until", failure;
    /// The upstream gives different results for the same query, or the sets keep differing.
    Unsteady = "unsteady", failure;
    /// The upstream returns nothing where it has events.
    EmptyAnswers = "empty_answers", failure;
    /// One second has more events than fit on a page.
    DenseSecond = "dense_second", failure;
    /// A relay reports an error for an event that the mirror sent, or closes the connection at it.
    NotAccepted = "not_accepted", failure;
    /// The upstream's NIP-77 sets lack events that it serves, so the mirror reads it page by page. This
    /// is a failure with `mode = "negentropy"`.
    Contradicted = "contradicted", note;
    /// The upstream refuses or ignores the live subscription, so new events arrive only with each comparison. This
    /// is a failure with `live_only`.
    NotLive = "not_live", note;
    /// Events exceed the other relay's message size. The note has the ids of the first ten.
    TooLarge = "too_large", note;
    /// The other relay, or the policy program, refuses events.
    RefusedThere = "refused_there", note;
    /// The upstream lists events and does not serve them, as strfry does with private messages. Or it
    /// says that its answers lack some, as chorus does.
    Withheld = "withheld", note;
    /// The upstream returned no event at all.
    NothingShown = "nothing_shown", note;
    /// The filter includes kind 4 or 1059, and the mirror did not log in, or its key reads no messages
    /// of others. No client can tell how many such events are hidden.
    PrivateKinds = "private_kinds", note;
    /// The filter leaves out deletions, or the upstream refuses them.
    NoDeletions = "no_deletions", note;
    /// The mirror only sampled the history that an earlier run had read.
    PastNotRead = "past_not_read", note;
    /// Nothing of a person was restored: a relay was not read, or no `write` relay answers.
    NotRestored = "not_restored", failure;
    /// A restore does not send events that no relay has served without a login.
    HeldBack = "held_back", note;
    /// A restore does not send replaceable events whose newer versions the filter would hide.
    UncheckedVersions = "unchecked_versions", note;
    /// The upstream refuses some kinds, or wants a login for them. The note lists them, and the others are
    /// copied and followed. If it refuses all kinds of the filter, that is the failure `refused`.
    RefusedKinds = "refused_kinds", note;
    /// Events that only their authors may publish (NIP-70) were not copied. `--trust` lets them in.
    Protected = "protected", note;
    /// The rules of the store refuse events.
    RefusedHere = "refused_here", note;
    /// A named person could be read nowhere.
    PersonUnread = "person_unread", failure;
    /// One of several upstreams does not answer.
    RelayUnread = "relay_unread", failure;
    /// Some follows could be read nowhere.
    FollowsUnread = "follows_unread", note;
    /// A named person's list of blocked relays is encrypted.
    BlockListUnread = "block_list_unread", note;
    /// A named person's list has lost most of its entries.
    ShrunkList = "shrunk_list", note;
    /// After a restore, events that may be sent are on none of the `write` relays.
    OnNoRelay = "on_no_relay", failure;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_lists_every_finding() {
        let tables = ["failure", "note"].map(|wanted| {
            let causes = TABLE.iter().filter(|(_, severity, _)| *severity == wanted);
            let rows: String =
                causes.map(|(name, _, meaning)| format!("| `{name}` |{meaning} |\n")).collect();
            format!("| {wanted} | what happened |\n|---|---|\n{rows}")
        });
        zeolite_testkit::check_tables("docs/reference/findings.md", &tables);
    }
}
