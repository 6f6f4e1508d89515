//! Other paths of [`mirrors`] and of the modules of [`upkeep`](crate::upkeep).

pub use crate::mirrors;
pub use crate::upkeep::{members, retention};
