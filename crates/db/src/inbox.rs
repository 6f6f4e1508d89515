//! The messages that the writer's thread receives.

use zeolite_proto::{Event, Filter, Outcome, Verified};

use crate::error::Error;

/// An event to store, or why it was refused on the way.
pub(crate) type Checked = Result<Verified<Event>, Outcome>;

pub(crate) type Reply<T> = Box<dyn FnOnce(Result<T, Error>) + Send>;

pub(crate) enum WriterIn {
    Insert(Vec<Checked>, Reply<Vec<Outcome>>),
    Remove(Vec<Filter>, Reply<usize>),
    Expire(Reply<()>),
    Close,
}
