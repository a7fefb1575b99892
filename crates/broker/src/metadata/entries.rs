//! Adds entries to the tables of topics, consumer groups and request modes, each of which has a limit.

use std::sync::Arc;

use raftmq_raft::Purpose;

use crate::error::{Error, LimitReached};
use crate::leader::{Entry, Leadership};
use crate::replica::Replica;
use crate::state::{AddOutcome, Named, NamedCommand, NamedTable};

/// Creates or replaces an entry of `table`. If the table already has `max` entries, a new one is refused with the error
/// `full`.
pub(super) async fn put_entry<T: Named + PartialEq>(
    replica: &Arc<Replica>,
    table: &NamedTable<T>,
    value: T,
    max: usize,
    full: fn(usize) -> LimitReached,
) -> Result<(), Error> {
    if !table.has(value.name()) {
        add_entry(replica, table, Purpose::Ordinary, value.clone(), max, full).await?;
        // If another request created an entry of this name first, the table holds a different value, which is replaced
        // below.
        if table.get(value.name()).as_deref() == Some(&value) {
            return Ok(());
        }
    }
    replica.change_table::<NamedTable<T>>(&NamedCommand::Put(value)).await.map(drop)
}

/// Creates an entry unless one of its name exists. The limit of `max` entries holds for concurrent calls too, as it is
/// checked when the command is applied.
pub(super) async fn add_entry<T: Named>(
    replica: &Arc<Replica>,
    table: &NamedTable<T>,
    purpose: Purpose,
    value: T,
    max: usize,
    full: fn(usize) -> LimitReached,
) -> Result<(), Error> {
    let leadership = Leadership::current(replica)?;
    // Tasks and heartbeats keep trying, and would add a useless entry to the log each time.
    if table.count() >= max && !table.has(value.name()) {
        return Err(full(max).into());
    }
    let command = NamedCommand::Add { value, max: u32::try_from(max).unwrap_or(u32::MAX) };
    let writing = leadership.write(Entry::command::<NamedTable<T>>(purpose, &command)?);
    match writing.result_in_time::<NamedTable<T>>().await? {
        AddOutcome::Full => Err(full(max).into()),
        AddOutcome::Done => Ok(()),
    }
}
