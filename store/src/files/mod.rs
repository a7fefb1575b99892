//! The data directory, and the file structures on which the log and its views (ConsumeQueues and indexes) are built.
//!
//! | module | contents |
//! |---|---|
//! | `directory` | identity and lock of a data directory |
//! | `mapped_file_queue` | a long byte sequence in files of equal length |
//! | `change_log` | small records in such files, which stay in memory until a flush |
//! | `open_files` | bounded pool of open files |
//! | `slotted_record` | small record whose replacement survives a crash |
//! | `reserve_file` | file that holds disk space for emergencies |
//! | `block_set` | set of log blocks, such as those that are in the page cache or were verified recently |
//! | `space_need` | blocks and inodes that buffered data will take |

pub(crate) mod block_set;
pub(crate) mod change_log;
pub(crate) mod directory;
pub(crate) mod mapped_file_queue;
pub(crate) mod open_files;
pub(crate) mod reserve_file;
pub(crate) mod slotted_record;
pub(crate) mod space_need;
