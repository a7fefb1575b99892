//! Plans a new copy of an object that was lost while the log still has its segment. This may block on the
//! disk.

use raftmq_archive::ObjectId;

use super::packing::{Packer, Segment};
use crate::error::Error;
use crate::replica::Replica;

pub(super) struct Repair {
    pub(super) segment: Segment,
    /// The copy. It is `None` if the object has no message left that a consumer could read, and for an
    /// index of children, which is planned like a new one.
    pub(super) packer: Option<(ObjectId, Box<Packer>)>,
}

/// Plans the copy that the attempt `attempt` is to upload. Returns `None` if the log cannot give the object's
/// messages back, or if the object needs no copy any more.
pub(super) fn plan(
    replica: &Replica,
    lost: ObjectId,
    term: u64,
    attempt: u64,
) -> Result<Option<Repair>, Error> {
    let store = replica.store();
    let archive = replica.archive();
    let is_pending =
        archive.confirmations().pending(store.expired_end()).iter().any(|object| object.id == lost);
    let Some((end, last_ms)) = store.next_segment(lost.start).filter(|_| is_pending) else {
        return Ok(None);
    };
    let segment = Segment { start: lost.start, end, last_ms };
    // Readers look in the class that a topic had then, whatever its retention is now.
    let class_of = |topic: &str| archive.class_at(topic, lost.start).filter(|class| *class == lost.class);
    let plan = segment.plan_by(replica, term, attempt, class_of)?;
    let copy = plan.objects.into_iter().next();
    let packer = copy.map(|(id, sources)| (id, Box::new(Packer::new(id, segment, sources))));
    Ok(Some(Repair { segment, packer }))
}
