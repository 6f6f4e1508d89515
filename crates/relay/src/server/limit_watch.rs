//! Reports per-IP limits that hurt users, and proxies that defeat them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::AppState;
use crate::ingest::DailyQuota;
use crate::metrics::problems::Condition;

pub(super) async fn run(app: Arc<AppState>, daily_quota: Option<Arc<DailyQuota>>) {
    loop {
        let now = Instant::now();
        let by_quota = daily_quota.as_ref().and_then(|quota| quota.rejections(now));
        let rejections = by_quota.into_iter().chain(app.clients.rejections(now));
        app.metrics.problems.set(Condition::QuotaRejectsUsers, rejections);
        app.metrics.problems.set(Condition::ProxyHidesClients, app.clients.hidden.tick(now));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
