//! Loads and saves the positions of a `live_only` mirror.

use std::sync::Arc;

use tokio::task::{JoinHandle, spawn_blocking};
use zeolite_proto::Seq;

use super::store::LocalStore;
use crate::machine::{Flow, Machine, Position};

pub(super) struct LivePositions<S> {
    store: Arc<S>,
    saved: Vec<(Flow, Position)>,
    saving: Option<JoinHandle<()>>,
}

impl<S: LocalStore> LivePositions<S> {
    /// Resumes those of the machine's flows for which the store keeps a position.
    pub(super) async fn load(store: Arc<S>, download: Flow, machine: &mut Machine) -> Self {
        let dir = machine.settings().dir;
        let flows = [dir.is_up().then_some(Flow::Upload), dir.is_down().then_some(download)];
        let reader = Arc::clone(&store);
        let read = move |flow| Some((flow, reader.live_position(flow)?));
        let reading =
            spawn_blocking(move || flows.into_iter().flatten().filter_map(read).collect());
        let saved: Vec<(Flow, Position)> = reading.await.unwrap_or_default();
        let log_end = store.records().map_or(Seq::ZERO, |records| records.store().last_seq());
        saved.iter().for_each(|(flow, position)| machine.resume_live(*flow, *position, log_end));
        Self { store, saved, saving: None }
    }

    /// The position in the log after which the upload continues.
    pub(super) fn uploaded(&self) -> Option<Seq> {
        self.saved.iter().find(|(flow, _)| *flow == Flow::Upload).map(|(_, it)| Seq(it.seq))
    }

    /// Starts to save the positions if they have changed, unless a save is in progress.
    pub(super) fn save(&mut self, machine: &Machine) {
        let current = self.saved.iter().map(|(flow, _)| (*flow, machine.live_position(*flow)));
        let current: Vec<_> = current.collect();
        if current != self.saved && self.saving.as_ref().is_none_or(JoinHandle::is_finished) {
            self.saved.clone_from(&current);
            let store = Arc::clone(&self.store);
            let save = move |(flow, position)| store.save_live_position(flow, position);
            self.saving = Some(spawn_blocking(move || current.into_iter().for_each(save)));
        }
    }

    pub(super) async fn close(mut self, machine: &Machine) {
        self.end_save().await;
        self.save(machine);
        self.end_save().await;
    }

    async fn end_save(&mut self) {
        if let Some(saving) = self.saving.take() {
            let _runtime_may_have_ended = saving.await;
        }
    }
}
