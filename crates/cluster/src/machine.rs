//! What a node knows about itself and the other nodes, and what follows from that. No IO.
//!
//! A node only pulls. While it and another node both have the stream, their stores are compared
//! from time to time, and whenever the stream may lack something. Otherwise a live mirror runs.

mod replicator;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub(crate) use replicator::Replicator;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StreamState {
    /// There is no NATS in the configuration.
    Off,
    /// Connecting, or reading what the node has missed.
    Reading,
    Following,
    Away,
}

/// What a node reports to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Changes whenever the node may hold events that are not in the stream.
    epoch: u64,
    /// False from a start with an unknown store, or a gap in the stream, until it has caught up.
    pub is_complete: bool,
    stream: StreamState,
}

/// The last message of the stream whose events are on the local disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPosition {
    /// Differs after the stream was deleted and created again.
    pub(crate) stream: String,
    pub(crate) sequence: u64,
}

impl StreamPosition {
    /// Whether a node at this position has read the message at `other`.
    pub fn includes(&self, other: &Self) -> bool {
        self.stream == other.stream && self.sequence >= other.sequence
    }
}

/// What to do about another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullPlan {
    Wait,
    /// Run a live mirror. `contact` changes when the node is back after an outage, which the
    /// mirror's socket may not have noticed.
    Follow {
        contact: u64,
    },
    /// Fetch what is missing here, once.
    Compare,
}

/// The circumstances at the start of a comparison. It is out of date when one of them changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ComparisonStart {
    own_gaps: u64,
    contact: u64,
    epoch: u64,
    was_complete: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct PeerState {
    /// The latest that it gave.
    status: Option<NodeStatus>,
    /// `None` until it was asked.
    is_reachable: Option<bool>,
    /// Counts the times that it became reachable.
    contact: u64,
    compared: Option<ComparisonStart>,
    is_audit_due: bool,
    /// A live mirror has caught up.
    is_followed: bool,
    /// The peer rejected the last request for lack of connections.
    is_busy: bool,
}

impl PeerState {
    /// A busy node still serves the live mirror that is connected to it.
    fn is_lost(&self) -> bool {
        self.is_reachable == Some(false) && !(self.is_busy && self.is_followed)
    }
}

/// Other nodes are named by their place in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeState {
    status: NodeStatus,
    position: StreamPosition,
    gaps: u64,
    /// Until it has the decisions of each reachable node and, without a stream, their events.
    is_starting: bool,
    is_cut_off: bool,
    peers: Vec<PeerState>,
}

impl NodeState {
    /// `epoch` is random. `saved` is the last [`Self::checkpoint`] of this store.
    pub fn new(peers: usize, has_stream: bool, epoch: u64, saved: Option<StreamPosition>) -> Self {
        let stream = if has_stream { StreamState::Reading } else { StreamState::Off };
        let mut state = Self {
            status: NodeStatus { epoch, is_complete: saved.is_some(), stream },
            position: saved.unwrap_or_default(),
            gaps: 0,
            is_starting: true,
            is_cut_off: false,
            peers: vec![PeerState::default(); peers],
        };
        state.settle();
        state
    }

    pub fn status(&self) -> NodeStatus {
        self.status
    }

    /// How far this node has read the stream.
    pub fn position(&self) -> &StreamPosition {
        &self.position
    }

    /// Where to continue after a restart. `None` while the node has to catch up.
    pub fn checkpoint(&self) -> Option<StreamPosition> {
        self.status.is_complete.then(|| self.position.clone())
    }

    /// Why new clients should go to another node.
    pub fn fault(&self) -> Option<&'static str> {
        match self.status.stream {
            StreamState::Away => Some("the stream is away"),
            _ if self.is_catching_up() => Some("catching up with the other nodes"),
            StreamState::Reading => Some("reading the stream"),
            StreamState::Off | StreamState::Following => None,
        }
    }

    /// Whether it has still to pull from the other nodes.
    pub fn is_catching_up(&self) -> bool {
        !self.status.is_complete || self.is_starting
    }

    /// Whether a node without a stream has lost most of the cluster, or has yet to catch up after
    /// that. It cannot tell a partition from dead nodes. Half of the nodes are enough, so that either
    /// of two nodes can fail.
    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    pub fn is_unreachable(&self, peer: usize) -> bool {
        self.peers[peer].is_reachable == Some(false)
    }

    pub fn plan(&self, at: usize) -> PullPlan {
        let peer = &self.peers[at];
        let Some(status) = peer.status else { return PullPlan::Wait };
        let streams = [self.status.stream, status.stream];
        if streams.contains(&StreamState::Off) || streams.contains(&StreamState::Away) {
            // A node that is full refuses new connections, and still serves the mirror's.
            let is_possible = !self.is_unreachable(at) || peer.is_followed;
            return if is_possible {
                PullPlan::Follow { contact: peer.contact }
            } else {
                PullPlan::Wait
            };
        }
        // The stream is about to bring most of the difference.
        let is_early = self.status.is_complete && streams.contains(&StreamState::Reading);
        let is_due = peer.is_audit_due || !self.is_up_to_date(at);
        if is_due && !is_early && !self.is_unreachable(at) {
            PullPlan::Compare
        } else {
            PullPlan::Wait
        }
    }

    /// Whether nothing suggests that this node lacks events of that one.
    pub fn is_up_to_date(&self, peer: usize) -> bool {
        self.peers[peer].compared == self.comparison(peer)
    }

    /// To be taken before a comparison, and passed to [`Self::compared`] after it.
    pub fn comparison(&self, peer: usize) -> Option<ComparisonStart> {
        let PeerState { status, contact, .. } = self.peers[peer];
        let NodeStatus { epoch, is_complete: was_complete, .. } = status?;
        Some(ComparisonStart { own_gaps: self.gaps, contact, epoch, was_complete })
    }

    pub fn compared(&mut self, peer: usize, comparison: Option<ComparisonStart>) {
        (self.peers[peer].compared, self.peers[peer].is_audit_due) = (comparison, false);
        self.settle();
    }

    /// Whether a live mirror is equal to that node. Events may be on their way when it ends.
    pub fn set_followed(&mut self, peer: usize, is_followed: bool) {
        self.peers[peer].is_followed = is_followed;
        self.peers[peer].compared = None;
        self.settle();
    }

    /// Takes the answer of another node, or its absence.
    pub fn set_peer(&mut self, peer: usize, status: Option<NodeStatus>) {
        let peer = &mut self.peers[peer];
        if status.is_some() && peer.is_reachable != Some(true) {
            peer.contact += 1;
            // The mirror may not have noticed the outage.
            peer.is_followed = false;
        }
        peer.is_reachable = Some(status.is_some());
        peer.status = status.or(peer.status);
        self.settle();
    }

    /// Says whether the answer for the next [`Self::set_peer`] is missing only because that node has
    /// too many connections.
    pub fn set_busy(&mut self, peer: usize, is_busy: bool) {
        self.peers[peer].is_busy = is_busy;
    }

    pub fn request_audit(&mut self) {
        self.peers.iter_mut().for_each(|peer| peer.is_audit_due = true);
    }

    pub(crate) fn set_stream(&mut self, stream: StreamState) {
        self.status.stream = stream;
    }

    /// Makes the other nodes compare their stores with this one.
    pub(crate) fn next_epoch(&mut self) {
        self.status.epoch = self.status.epoch.wrapping_add(1);
    }

    pub(crate) fn sequence(&self) -> u64 {
        self.position.sequence
    }

    /// Takes the identity of the stream and the sequences of its first and last message.
    pub(crate) fn open_stream(&mut self, stream: &str, first: u64, last: u64) {
        let before_first = first.saturating_sub(1);
        if self.position.stream != stream || !(before_first..=last).contains(&self.sequence()) {
            stream.clone_into(&mut self.position.stream);
            self.skip_to(before_first);
        }
    }

    /// The messages up to this one are on the local disk.
    pub(crate) fn advance(&mut self, sequence: u64) {
        self.position.sequence = sequence;
    }

    /// The messages up to this one are gone: only other nodes have their events.
    pub(crate) fn skip_to(&mut self, sequence: u64) {
        self.advance(sequence);
        self.gaps += 1;
        self.status.is_complete = false;
        self.settle();
    }

    fn settle(&mut self) {
        for at in 0..self.peers.len() {
            if self.peers[at].is_followed && !self.is_unreachable(at) {
                self.peers[at].compared = self.comparison(at);
            }
        }
        let compared = |peer: &PeerState| peer.compared.filter(|it| it.own_gaps == self.gaps);
        let has_complete = self.peers.iter().filter_map(compared).any(|it| it.was_complete);
        // Unreachable nodes can be spared only if another one has all that they had.
        let is_spared = |peer: &PeerState| has_complete && peer.is_reachable == Some(false);
        self.status.is_complete |=
            self.peers.iter().all(|peer| compared(peer).is_some() || is_spared(peer));
        self.is_starting &= self.peers.iter().any(|peer| match peer.is_reachable {
            None => true,
            Some(true) => self.status.stream == StreamState::Off && peer.compared.is_none(),
            Some(false) => false,
        });
        let lost = self.peers.iter().filter(|peer| peer.is_lost()).count();
        let is_in_minority = 2 * lost > self.peers.len() + 1;
        let is_behind = |at| !self.is_unreachable(at) && !self.is_up_to_date(at);
        let is_rejoining = self.is_cut_off && (0..self.peers.len()).any(is_behind);
        self.is_cut_off =
            self.status.stream == StreamState::Off && (is_in_minority || is_rejoining);
    }
}
