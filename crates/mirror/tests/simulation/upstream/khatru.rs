//! khatru at 9f99b98 on Badger or SQL, and relays made of it: the outbox of haven at 45d835f, pyramid at d15b6d9,
//! and purplepag.es at eae8b00. That pyramid cuts its sets follows from its query, and was not seen in a run.

use serde_json::json;
use zeolite_proto::{ClientMsg, Event, Filter, SubId, Timestamp};

use super::Upstream;
use super::profile::{Profile, Replies, StoreTexts, kinds};

const TEXTS: StoreTexts = StoreTexts {
    duplicate: (true, ""),
    superseded: (true, ""),
    deleted: (false, "blocked: this event has been deleted"),
};

impl Upstream {
    pub(super) fn khatru(&mut self, profile: Profile, message: ClientMsg, out: &mut Replies) {
        match message {
            ClientMsg::Req(sub, filters) => self.khatru_query(profile, sub, filters, out),
            ClientMsg::Close(sub) => _ = self.live.remove(&sub),
            ClientMsg::Auth(login) => out.ok(&login, false, "error: failed to authenticate"),
            ClientMsg::Event(event) if matches!(profile, Profile::Khatru | Profile::KhatruSql) => {
                self.store_event(&event, &TEXTS, out);
            }
            ClientMsg::Event(_) => panic!("only the reading side of {profile:?} is modelled"),
            ClientMsg::NegOpen(sub, filter, hex) if profile == Profile::Pyramid => {
                let events = self.khatru_stored(profile, &filter);
                self.begin_session(&sub, &events, 1 << 20, &hex, &mut out.0);
            }
            ClientMsg::NegMsg(sub, hex) if self.sessions.contains_key(&sub) => {
                self.reconcile(&sub, &hex, &mut out.0);
            }
            ClientMsg::NegMsg(sub, _) if profile == Profile::Pyramid => {
                out.send(&json!(["NEG-ERROR", sub.as_str(), "CLOSED"]));
            }
            ClientMsg::NegClose(sub) if profile == Profile::Pyramid => {
                _ = self.sessions.remove(&sub)
            }
            _ => out.notice("failed to parse envelope: unknown envelope label"),
        }
    }

    fn khatru_query(
        &mut self,
        profile: Profile,
        sub: SubId,
        filters: Vec<Filter>,
        out: &mut Replies,
    ) {
        // A limit of 0 passes all policies.
        for filter in filters.iter().filter(|filter| filter.limit != Some(0)) {
            if let Some(text) = objection(profile, filter) {
                return out.closed(&sub, &text);
            }
            match store_error(filter) {
                Some(text) if profile == Profile::KhatruSql => out.notice(text),
                _ => {
                    let events = self.khatru_stored(profile, filter);
                    self.send_stored(&sub, &events, out);
                }
            }
        }
        self.serve(sub, filters, &[], out);
    }

    fn khatru_stored(&self, profile: Profile, filter: &Filter) -> Vec<Event> {
        let mut filter = filter.clone();
        let limit = match (profile, filter.limit) {
            (Profile::KhatruSql, limit) => limit.unwrap_or(100).min(100),
            _ if filter.ids.is_some() => u64::MAX,
            (Profile::Pyramid, limit) => limit.unwrap_or(500).min(500),
            // Badger takes a limit above its largest for none.
            (_, Some(limit @ ..=1_000)) => limit,
            _ => 250,
        };
        if profile == Profile::Pyramid {
            filter.until.take_if(|until| *until == Timestamp(0));
        }
        self.newest(&filter, limit)
    }
}

fn objection(profile: Profile, filter: &Filter) -> Option<String> {
    match (profile, filter.limit) {
        (Profile::Haven, _) if filter.value_count() == 0 => {
            Some("blocked: can't handle empty filters".to_owned())
        }
        (Profile::PurplePages, Some(limit @ 2_001..)) => {
            Some(format!("blocked: limit too high: {limit} (max 2000)"))
        }
        (Profile::PurplePages, _) if filter.kinds.is_none() => {
            Some("blocked: filters must specify at least one kind".to_owned())
        }
        _ => None,
    }
}

fn store_error(filter: &Filter) -> Option<&'static str> {
    let tag_values: usize = filter.tags.iter().map(|tag| tag.values.len()).sum();
    let errors = [
        (filter.ids.as_ref().is_some_and(|ids| ids.len() > 500), "too many ids"),
        (filter.authors.as_ref().is_some_and(|keys| keys.len() > 500), "too many authors"),
        (kinds(filter).len() > 10, "too many kinds"),
        (tag_values > 100, "too many tag values"),
    ];
    errors.into_iter().find_map(|(applies, text)| applies.then_some(text))
}
