//! Removes [fences](crate::state::Fence).

use std::sync::Arc;

use raftmq_raft::Purpose;

use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::state::{Fence, Fences, Named, NamedCommand};

pub(crate) async fn lift_fences(leadership: &Leadership, fences: Vec<Arc<Fence>>) -> Result<(), Error> {
    for fence in fences {
        let command = NamedCommand::Delete { name: fence.name().to_owned() };
        leadership.write(Entry::command::<Fences>(Purpose::FreeingSpace, &command)?).in_time().await?;
    }
    Ok(())
}
