//! The CommitLog: its format, writing, reading and recovery.
//!
//! | module | contents |
//! |---|---|
//! | `commit_log` | the log itself, with its append operations |
//! | `segment` | the log's files |
//! | `frame` | the binary format of an entry |
//! | `frame_index` | positions of entries by index |
//! | `log_cursor` | cursor over the entries, and access by index |
//! | `frame_reader` | buffered reader of frames, without the memory map |
//! | `queue_offsets` | next offset of every queue, from which messages get their positions |
//! | `topic_changes` | effects of replicated commands on topics |
//! | `truncation` | removal of entries from the log's end |
//! | `flush` | syncs of the log |
//! | `watermarks` | durable and committed positions of the log |
//! | `lost_watermarks` | replacement of lost watermarks |
//! | `recovery` | opening the log after a stop or a crash |
//! | `resync` | search for the next intact frame after a corrupt one |
//! | `integrity` | verified, suspect and corrupt parts of the log |
//! | `verify_on_read` | checksum verification of old entries when they are read |
//! | `disk_space` | free disk space, and its reserve |
//! | `preallocate` | background step that prepares space past the log's end |
//! | `zero_ahead` | zero-filling of the space past the log's end, for faster syncs |
//! | `recycled_segments` | reuse of the files of expired segments |
//! | `growth_notifier` | waker for idle background work when the log grows |
//! | `page_cache` | log blocks in the page cache |
//! | `usage` | detection of a follower's log that nobody reads |

pub(crate) mod commit_log;
pub(crate) mod disk_space;
pub(crate) mod flush;
pub(crate) mod frame;
pub(crate) mod frame_index;
pub(crate) mod frame_reader;
pub(crate) mod growth_notifier;
pub(crate) mod integrity;
pub(crate) mod log_cursor;
pub(crate) mod lost_watermarks;
pub(crate) mod page_cache;
pub(crate) mod preallocate;
pub(crate) mod queue_offsets;
pub(crate) mod recovery;
pub(crate) mod recycled_segments;
pub(crate) mod resync;
pub(crate) mod segment;
pub(crate) mod topic_changes;
pub(crate) mod truncation;
pub(crate) mod usage;
pub(crate) mod verify_on_read;
pub(crate) mod watermarks;
pub(crate) mod zero_ahead;
