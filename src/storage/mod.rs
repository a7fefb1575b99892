//! Directories and buckets of S3-compatible storage, for backups and archives.
//!
//! | module | content |
//! |---|---|
//! | `place` | the URL of a directory or a bucket |
//! | `vendor` | the host names of known services |
//! | `bucket_address` | the address and the region of a bucket |
//! | `bucket_settings` | the login of a bucket, and the limits of its requests |
//! | `files` | the requests that services answer differently |
//! | `location` | the files of a backup |
//! | `archive_bucket` | the files of an archive |
//! | `worker`, `directory`, `errors` | its thread, its rules for directories, and the texts of its errors |
//! | `open_directory` | writes into a directory that may be unmounted meanwhile |
//! | `probe` | tries whether a group can use an archive |

pub(crate) mod archive_bucket;
mod bucket_address;
mod bucket_settings;
mod directory;
mod errors;
mod files;
pub(crate) mod location;
mod open_directory;
pub(crate) mod place;
pub(crate) mod probe;
mod vendor;
mod worker;
