//! Reports the limits on writers that hurt users, and proxies that defeat them or lock clients out.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::AppState;
use crate::ingest::{DailyQuota, StoreBudget};
use crate::metrics::problems::Condition;
use crate::upkeep::retention::size_limit::limit_setting;

pub(super) async fn run(app: Arc<AppState>, daily_quota: Option<Arc<DailyQuota>>) {
    loop {
        let now = Instant::now();
        let by_quota = daily_quota.as_ref().and_then(|quota| quota.rejections(now));
        let rejections = by_quota.into_iter().chain(app.clients.rejections(now));
        let (problems, lockouts) = (&app.metrics.problems, &app.lockouts);
        problems.set(Condition::QuotaRejectsUsers, rejections);
        let budget = daily_quota.as_ref().and_then(|quota| quota.budget.as_ref());
        let shortfall = budget.and_then(StoreBudget::shortfall);
        let describe = |(text, bytes)| format!("{text}; {} would fit them", limit_setting(bytes));
        problems.set(Condition::WriteBudgetSpent, shortfall.map(describe));
        let hiding = app.clients.hidden.tick(now).into_iter();
        problems
            .set(Condition::ProxyHidesClients, hiding.chain(lockouts.untrusted_proxy.tick(now)));
        let broken = lockouts.broken_handshakes.tick(now).into_iter();
        problems.set(Condition::ProxyDropsUpgrade, broken.chain(lockouts.upgrade.tick(now)));
        problems.set(Condition::PathNotListed, lockouts.unlisted_paths.tick(now));
        problems.set(Condition::AuthenticationFails, lockouts.auth.tick(now));
        problems.set(Condition::PublicUrlMissing, lockouts.missing_url.tick(now));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
