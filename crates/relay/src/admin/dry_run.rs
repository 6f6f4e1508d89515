//! `dryrun METHOD PARAM..`: what a request would remove.
//!
//! It is a method and no flag of the request, since a relay that does not know a flag would carry the
//! request out.

use std::sync::Arc;

use serde_json::{Value, json};
use zeolite_policy::{FollowUp, Moderation, manage};
use zeolite_proto::{Filter, Timestamp, Viewer};
use zeolite_store::count;

use super::enforcer::connections_in;
use crate::server::AppState;

/// The body of the request that a dry run asks about. `None` if it is no dry run.
pub(super) fn asked_about(body: &[u8]) -> Option<String> {
    let request: Value = serde_json::from_slice(body).ok()?;
    if request["method"] != "dryrun" {
        return None;
    }
    let mut params = request["params"].as_array().into_iter().flatten();
    Some(json!({ "method": params.next(), "params": params.collect::<Vec<_>>() }).to_string())
}

/// The stored events that the request would remove, and the connections that it would close.
pub(super) fn effects(app: &AppState, body: &str) -> Result<Value, String> {
    let stored = |filter| {
        let viewer = Arc::new(Viewer::of_everything());
        // At the time 0 nothing has expired.
        let counted = count(&app.store, &[filter], &viewer, Timestamp(0), &mut |_| true);
        counted.map(Option::unwrap_or_default).map_err(|error| error.to_string())
    };
    let (events, connections) = match manage(&mut Moderation::default(), body.as_bytes())? {
        FollowUp::RemoveAuthor(author) => (stored(Filter::new().authors([author]))?, 0),
        FollowUp::RemoveEvent(id) => (stored(Filter::new().ids([id]))?, 0),
        FollowUp::Disconnect(network) => (0, connections_in(app, &[network]).len()),
        _ => (0, 0),
    };
    Ok(json!({ "events": events, "connections": connections }))
}
