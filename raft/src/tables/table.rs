//! Replicated tables. Commands in the log change them, so they are equal on all members that have applied the same
//! entries.
//!
//! A [`Table`] defines its commands, their effects, and its image (serialized content) for checkpoints. A Raft group is given its
//! [`Tables`] at startup and treats their content as opaque. The log contains [changes](Change): one or more commands that are
//! applied together. Checkpoints and snapshots contain the images of all tables.
//!
//! A change begins with one byte for the *feature level* that a member needs to read it. Its commands follow:
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 1 | number of the table |
//! | 1 | 4 | length of the command, little-endian |
//! | 5 | | the command in bincode (standard configuration) |
//!
//! The commands of a table are an enum, to which new variants are added at the end. A variant may be proposed only once the group
//! has reached that variant's feature level. This lets members of two releases run in one group; see `members.rs`. The encoding
//! of existing variants never changes.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::sync::Arc;

use bytes::Bytes;
use raftmq_store::StoreError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A format version that determines which commands a release can read. Levels start at 1.
pub type FeatureLevel = u8;

/// The feature level of a new group.
pub const FIRST_LEVEL: FeatureLevel = 1;

/// An encoded change has at most this many bytes. The limit is lower if the log's segments are small.
pub const CHANGE_BYTES_MAX: usize = 256 * 1024;

/// Limits the memory used to decode a command. The factor is 8 because bincode counts 8 bytes against this limit even for an
/// integer or length that is encoded in one byte.
const DECODER_BYTES_MAX: usize = 8 * CHANGE_BYTES_MAX;

/// Size of the header before each command: 1 byte for the table's number and 4 for the command's length.
const COMMAND_HEAD_BYTES: usize = 5;

/// A replicated table.
///
/// Only [`Table::apply`] changes it, in log order. Any thread may read it at any time. The effect of a command depends
/// only on the command and on tables, never on a clock, the order of a hash map or a setting.
pub trait Table: Send + Sync + 'static {
    /// Number of this table in the log and in checkpoints. No other table may ever use it. The group's member table has
    /// number 0.
    const ID: u8;
    /// Name in errors and log lines.
    const NAME: &'static str;
    /// Version of the image's layout.
    const IMAGE_VERSION: u8;
    type Command: Serialize + DeserializeOwned + Debug;
    /// The result of an applied command.
    type Outcome: Debug + Send + Sync + 'static;
    /// The table's content in a checkpoint. Equal tables have equal images.
    /// The default is the image of an empty table.
    type Image: Serialize + DeserializeOwned + Default;

    /// Returns the feature level that the group must have reached before this command may be proposed.
    ///
    /// This is [`FIRST_LEVEL`] for commands that all releases can read. Commands of a new table need a higher level,
    /// because earlier releases do not know the table.
    fn level(command: &Self::Command) -> FeatureLevel;

    /// Returns true if a command must be stored atomically with messages. It then shares a log entry with them, and the entry is
    /// appended only in the term in which the leader prepared it.
    fn is_with_messages(_command: &Self::Command) -> bool {
        false
    }

    /// Applies a committed command.
    ///
    /// # Errors
    /// [`StoreError::Divergence`]: the command contradicts the table, which stays as it was.
    fn apply(&self, command: Self::Command) -> Result<Self::Outcome, StoreError>;

    /// Like [`Self::apply`], for a table that has to know where the command is in the log. All messages after
    /// `physical_offset` become visible after this call.
    ///
    /// # Errors
    /// See [`Self::apply`].
    fn apply_at(&self, command: Self::Command, _physical_offset: u64) -> Result<Self::Outcome, StoreError> {
        self.apply(command)
    }

    /// Returns true if checkpoints contain this table. That is false for a table without data of its own. A table that
    /// earlier releases do not know returns true only after its first change, so that these releases can still read the
    /// checkpoints.
    fn has_image(&self) -> bool {
        true
    }

    /// Captures the current content. The call has to be fast; the returned function converts the content to an image, which may
    /// take long.
    fn capture_image(&self) -> impl FnOnce() -> Self::Image + Send + Sync + 'static;

    /// Replaces the table's content by that of an image.
    ///
    /// # Errors
    /// [`StoreError::Divergence`]: the image is invalid.
    fn restore(&self, image: Self::Image) -> Result<(), StoreError>;
}

/// The reason why bytes are not a valid change.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// There are no bytes, or there is no command in them.
    #[error("a change without a command")]
    Empty,
    /// A newer release has written the change.
    #[error(
        "a log entry needs feature level {level}, but this release reads only up to level \
         {max_feature_level}: install a newer release"
    )]
    TooNew {
        /// The feature level that a member needs to read the change.
        level: FeatureLevel,
        /// The highest feature level that this release can read.
        max_feature_level: FeatureLevel,
    },
    /// The change has feature level 0, but levels start at 1.
    #[error("a log entry is invalid, because it says that it needs feature level 0, which does not exist")]
    NoLevel,
    /// No table has this number.
    #[error(
        "a log entry contains a kind of data (table {0}) that this release of RaftMQ does not know: check \
         that all nodes run the same release"
    )]
    Table(u8),
    /// The end of the command is missing.
    #[error("a change of the replicated table {table} is truncated: {missing} bytes are missing")]
    Short {
        table: u8,
        /// Number of missing bytes.
        missing: usize,
    },
    /// The bytes are not a command of this table.
    #[error("a change of the replicated table {table} cannot be decoded: {source}")]
    Decode { table: &'static str, source: bincode::error::DecodeError },
    /// There are more bytes after the command.
    #[error("a change of the replicated table {table} is followed by {left} unexpected bytes")]
    Trailing {
        table: &'static str,
        /// Number of bytes after the command.
        left: usize,
    },
    /// The command cannot be encoded.
    #[error("a change of the replicated table {table} cannot be encoded: {source}")]
    Encode { table: &'static str, source: bincode::error::EncodeError },
    /// The change is larger than [`CHANGE_BYTES_MAX`].
    #[error("the data of this change has {0} bytes, but the limit is {CHANGE_BYTES_MAX} bytes")]
    TooLarge(usize),
}

/// A change to the replicated tables: commands that are applied together, in the encoding of the log.
#[derive(Clone, PartialEq, Eq)]
pub struct Change {
    bytes: Vec<u8>,
    with_messages: bool,
    pub(crate) frees_space: bool,
}

impl Change {
    /// Creates a change with one command.
    ///
    /// # Errors The command is too large, or its encoding cannot be decoded. If such a command reached the log, it would stop
    /// every member.
    pub fn new<T: Table>(command: &T::Command) -> Result<Self, ChangeError> {
        Self { bytes: vec![FIRST_LEVEL], with_messages: false, frees_space: false }.with_command::<T>(command)
    }

    /// Creates a change with several commands of one table, in this order; `None` if there are no commands.
    ///
    /// # Errors
    /// See [`Self::new`].
    pub fn from_commands<T: Table>(
        commands: impl IntoIterator<Item = T::Command>,
    ) -> Result<Option<Self>, ChangeError> {
        commands.into_iter().try_fold(None, |change, command| Self::append::<T>(change, &command).map(Some))
    }

    /// Adds a command to a change, or begins a change with the command.
    ///
    /// # Errors
    /// See [`Self::new`].
    pub fn append<T: Table>(change: Option<Self>, command: &T::Command) -> Result<Self, ChangeError> {
        change.map_or_else(|| Self::new::<T>(command), |change| change.with_command::<T>(command))
    }

    /// Adds a command, which is applied after the existing ones.
    ///
    /// # Errors
    /// See [`Self::new`].
    pub fn with_command<T: Table>(mut self, command: &T::Command) -> Result<Self, ChangeError> {
        let at = self.bytes.len() + COMMAND_HEAD_BYTES;
        self.bytes.extend_from_slice(&[T::ID, 0, 0, 0, 0]);
        bincode::serde::encode_into_std_write(command, &mut self.bytes, bincode::config::standard())
            .map_err(|source| ChangeError::Encode { table: T::NAME, source })?;
        if self.bytes.len() > CHANGE_BYTES_MAX {
            return Err(ChangeError::TooLarge(self.bytes.len()));
        }
        decode_command::<T>(&self.bytes[at..])?;
        // The change is smaller than `CHANGE_BYTES_MAX`, so the length fits in a `u32`.
        let len = (self.bytes.len() - at) as u32;
        self.bytes[at - 4..at].copy_from_slice(&len.to_le_bytes());
        self.bytes[0] = self.level().max(T::level(command));
        self.with_messages |= T::is_with_messages(command);
        Ok(self)
    }

    /// Marks a change whose messages let a segment expire, so that its entry may use half of the reserve.
    pub fn freeing_space(self) -> Self {
        Self { frees_space: true, ..self }
    }

    /// The feature level that a member needs to read this change.
    pub fn level(&self) -> FeatureLevel {
        self.bytes[0]
    }

    /// Returns true if the change must share a log entry with messages; see [`Table::is_with_messages`].
    pub fn is_with_messages(&self) -> bool {
        self.with_messages
    }

    /// The encoding of this change in the log.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

impl Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Change({} bytes, level {})", self.bytes.len(), self.level())
    }
}

fn decode_command<T: Table>(bytes: &[u8]) -> Result<T::Command, ChangeError> {
    let config = bincode::config::standard().with_limit::<DECODER_BYTES_MAX>();
    let (command, read) = bincode::serde::decode_from_slice(bytes, config)
        .map_err(|source| ChangeError::Decode { table: T::NAME, source })?;
    match bytes.len() - read {
        0 => Ok(command),
        left => Err(ChangeError::Trailing { table: T::NAME, left }),
    }
}

/// A command of a change, in the encoding of the log.
#[derive(Clone, Copy, Debug)]
pub struct EncodedCommand<'a> {
    table: u8,
    bytes: &'a [u8],
}

impl EncodedCommand<'_> {
    /// Decodes the command, if it belongs to this table and can be read.
    pub fn decode_as<T: Table>(&self) -> Option<T::Command> {
        if self.table == T::ID { decode_command::<T>(self.bytes).ok() } else { None }
    }
}

/// Returns the commands of an encoded change in order, without decoding them. The iterator ends at the first truncated command.
pub fn commands(change: &[u8]) -> impl Iterator<Item = EncodedCommand<'_>> {
    let mut rest = change.get(1..).unwrap_or_default();
    std::iter::from_fn(move || {
        let (table, behind) = rest.split_first()?;
        let (bytes, behind) = split_command(*table, behind).ok()?;
        rest = behind;
        Some(EncodedCommand { table: *table, bytes })
    })
}

/// Splits `bytes`, which begin with the length of a command, into the command and the rest.
fn split_command(table: u8, bytes: &[u8]) -> Result<(&[u8], &[u8]), ChangeError> {
    let short = |missing| ChangeError::Short { table, missing };
    let (len, behind) = bytes.split_first_chunk().ok_or_else(|| short(4 - bytes.len()))?;
    let len = u32::from_le_bytes(*len) as usize;
    behind.split_at_checked(len).ok_or_else(|| short(len - behind.len()))
}

/// The results of an applied change, one for each command.
#[derive(Debug, Default)]
pub struct Outcomes(Vec<Box<dyn AnyOutcome>>);

/// A [`Table::Outcome`] of any table, with its type erased.
trait AnyOutcome: Any + Debug + Send + Sync {}

impl<T: Any + Debug + Send + Sync> AnyOutcome for T {}

impl Outcomes {
    /// Returns the result of the first command; `None` if that result is not of type `T::Outcome`.
    pub fn first<T: Table>(self) -> Option<T::Outcome> {
        let first: Box<dyn Any> = self.0.into_iter().next()?;
        first.downcast().ok().map(|outcome| *outcome)
    }

    /// Returns the results of the commands in order, up to the first that is not of type `T::Outcome`.
    pub fn all<T: Table>(self) -> impl Iterator<Item = T::Outcome> {
        self.0
            .into_iter()
            .map_while(|outcome| (outcome as Box<dyn Any>).downcast().ok().map(|outcome| *outcome))
    }
}

/// The image of a table in a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableImage {
    /// Number of the table.
    pub table: u8,
    /// Version of the image's layout.
    pub version: u8,
    /// The image in bincode (standard configuration).
    pub content: Bytes,
}

/// A decoded command that can be applied.
struct PreparedCommand<'a> {
    table: &'static str,
    is_with_messages: bool,
    apply: ApplyAt<'a>,
}

/// Applies a command whose entry has this physical offset.
type ApplyAt<'a> = Box<dyn FnOnce(u64) -> Result<Box<dyn AnyOutcome>, StoreError> + 'a>;

/// A closure that owns the captured content of a table and converts it to an image.
type CapturedTable = Box<dyn FnOnce() -> Result<TableImage, StoreError> + Send + Sync>;

/// A [`Table`] without its associated types, so that tables can be kept in one map.
trait AnyTable: Send + Sync {
    fn name(&self) -> &'static str;
    /// Returns true if checkpoints contain this table.
    fn has_image(&self) -> bool;
    /// Decodes a command.
    fn prepare(&self, command: &[u8]) -> Result<PreparedCommand<'_>, ChangeError>;
    fn describe(&self, command: &[u8]) -> Result<String, ChangeError>;
    fn capture_table(&self) -> CapturedTable;
    fn restore(&self, image: &TableImage) -> Result<(), StoreError>;
    fn clear(&self) -> Result<(), StoreError>;
}

impl<T: Table> AnyTable for T {
    fn name(&self) -> &'static str {
        T::NAME
    }

    fn has_image(&self) -> bool {
        Table::has_image(self)
    }

    fn prepare(&self, command: &[u8]) -> Result<PreparedCommand<'_>, ChangeError> {
        let command = decode_command::<T>(command)?;
        Ok(PreparedCommand {
            table: T::NAME,
            is_with_messages: T::is_with_messages(&command),
            apply: Box::new(move |physical_offset| {
                self.apply_at(command, physical_offset)
                    .map(|outcome| Box::new(outcome) as Box<dyn AnyOutcome>)
            }),
        })
    }

    fn describe(&self, command: &[u8]) -> Result<String, ChangeError> {
        Ok(format!("{}: {:?}", T::NAME, decode_command::<T>(command)?))
    }

    fn capture_table(&self) -> CapturedTable {
        let frozen = Table::capture_image(self);
        Box::new(move || {
            let content = bincode::serde::encode_to_vec(frozen(), bincode::config::standard())
                .map_err(|e| StoreError::Illegal(format!("the image of table {}: {e}", T::NAME)))?;
            Ok(TableImage { table: T::ID, version: T::IMAGE_VERSION, content: content.into() })
        })
    }

    fn restore(&self, image: &TableImage) -> Result<(), StoreError> {
        if image.version != T::IMAGE_VERSION {
            return Err(StoreError::Illegal(format!(
                "the image of table {} has layout {}, but this release reads layout {}",
                T::NAME,
                image.version,
                T::IMAGE_VERSION
            )));
        }
        let content = crate::record_file::decode_record(&image.content)
            .map_err(|e| StoreError::Illegal(format!("an undecodable image of table {}: {e}", T::NAME)))?;
        Table::restore(self, content)
    }

    fn clear(&self) -> Result<(), StoreError> {
        Table::restore(self, T::Image::default())
    }
}

/// The tables of a group. Clones are handles to the same tables.
#[derive(Clone)]
pub struct Tables {
    max_feature_level: FeatureLevel,
    tables: BTreeMap<u8, Arc<dyn AnyTable>>,
}

impl Tables {
    /// Creates an empty set of tables for a release that can read changes up to this feature level.
    pub fn new(max_feature_level: FeatureLevel) -> Self {
        Self { max_feature_level, tables: BTreeMap::new() }
    }

    /// Adds a table.
    ///
    /// # Panics Another table has the same number. This is a programming error, and it shows at every startup.
    #[must_use]
    pub fn with<T: Table>(mut self, table: Arc<T>) -> Self {
        let before = self.tables.insert(T::ID, table);
        assert!(before.is_none(), "two tables have number {}: {} is one of them", T::ID, T::NAME);
        self
    }

    /// The highest feature level that this release can read.
    pub fn max_feature_level(&self) -> FeatureLevel {
        self.max_feature_level
    }

    /// Applies a change: all of its commands, or none if one cannot be read. `is_with_messages` is true if the change
    /// is in one entry with messages.
    ///
    /// # Errors
    /// The change cannot be read, or contradicts a table.
    pub fn apply(&self, change: &[u8], is_with_messages: bool) -> Result<Outcomes, StoreError> {
        self.apply_at(change, is_with_messages, 0)
    }

    /// Like [`Self::apply`], for the change of the entry at `physical_offset`.
    ///
    /// # Errors
    /// See [`Self::apply`].
    pub fn apply_at(
        &self,
        change: &[u8],
        is_with_messages: bool,
        physical_offset: u64,
    ) -> Result<Outcomes, StoreError> {
        let prepared = self.prepare_commands(change).map_err(|e| StoreError::Illegal(e.to_string()))?;
        if let Some(alone) = prepared.iter().find(|command| command.is_with_messages && !is_with_messages) {
            return Err(StoreError::Divergence(format!(
                "a change of table {} is missing its messages",
                alone.table
            )));
        }
        prepared
            .into_iter()
            .map(|command| (command.apply)(physical_offset))
            .collect::<Result<_, _>>()
            .map(Outcomes)
    }

    /// Returns one text for each command of a change, which says what it is or why it cannot be read.
    pub(crate) fn describe(&self, change: &[u8]) -> Vec<String> {
        let describe = |EncodedCommand { table, bytes }| {
            self.tables.get(&table).ok_or(ChangeError::Table(table))?.describe(bytes)
        };
        commands(change).map(|command| describe(command).unwrap_or_else(|error| error.to_string())).collect()
    }

    /// Decodes all commands of a change without applying any.
    fn prepare_commands(&self, change: &[u8]) -> Result<Vec<PreparedCommand<'_>>, ChangeError> {
        let (&level, mut rest) = change.split_first().ok_or(ChangeError::Empty)?;
        match level {
            0 => return Err(ChangeError::NoLevel),
            level if level > self.max_feature_level => {
                return Err(ChangeError::TooNew { level, max_feature_level: self.max_feature_level });
            }
            _ if rest.is_empty() => return Err(ChangeError::Empty),
            _ => {}
        }
        let mut prepared = Vec::new();
        while let Some((id, behind)) = rest.split_first() {
            let table = self.tables.get(id).ok_or(ChangeError::Table(*id))?;
            let (command, behind) = split_command(*id, behind)?;
            prepared.push(table.prepare(command)?);
            rest = behind;
        }
        Ok(prepared)
    }

    /// Captures the current content quickly. The returned function creates the images, which takes long for large
    /// tables.
    pub fn capture_images(
        &self,
    ) -> impl FnOnce() -> Result<Vec<TableImage>, StoreError> + Send + Sync + use<> {
        let frozen: Vec<_> = self
            .tables
            .values()
            .filter(|table| table.has_image())
            .map(|table| table.capture_table())
            .collect();
        move || frozen.into_iter().map(|image| image()).collect()
    }

    /// Replaces the content of the tables by that of their images. A table without an image is emptied, because it was empty or
    /// did not exist when the images were written.
    ///
    /// # Errors
    /// No table has the number of an image, or an image is invalid.
    pub fn restore(&self, images: &[TableImage]) -> Result<(), StoreError> {
        for image in images {
            let table = self.tables.get(&image.table).ok_or_else(|| {
                StoreError::Illegal(format!(
                    "the checkpoint contains table {}, which this release does not know: start the newer release again",
                    image.table
                ))
            })?;
            table.restore(image)?;
        }
        let is_missing = |id: u8| images.iter().all(|image| image.table != id);
        self.tables
            .iter()
            .filter(|(id, table)| table.has_image() && is_missing(**id))
            .try_for_each(|(_, table)| table.clear())
    }
}

impl Debug for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.tables.values().map(|table| table.name())).finish()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// A table that adds up numbers. `ID_` is its number: table 8 has no image, and table 9 must share log entries with messages.
    #[derive(Default)]
    pub(crate) struct SumTable<const ID_: u8>(Mutex<u64>);

    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub(crate) enum SumCommand {
        Add(u64),
        /// A command that needs feature level 2.
        Sub(u64),
        Text(Vec<String>),
    }

    impl<const ID_: u8> SumTable<ID_> {
        /// Returns the current sum.
        pub(crate) fn get(&self) -> u64 {
            *self.0.lock()
        }
    }

    impl<const ID_: u8> Table for SumTable<ID_> {
        const ID: u8 = ID_;
        const NAME: &'static str = "sum";
        const IMAGE_VERSION: u8 = 1;
        type Command = SumCommand;
        type Outcome = u64;
        type Image = u64;

        fn is_with_messages(_: &SumCommand) -> bool {
            ID_ == 9
        }

        fn level(command: &SumCommand) -> FeatureLevel {
            if matches!(command, SumCommand::Sub(_)) { 2 } else { 1 }
        }

        fn apply(&self, command: SumCommand) -> Result<u64, StoreError> {
            let mut sum = self.0.lock();
            let less = || StoreError::Divergence("less than nothing".to_owned());
            *sum = match command {
                SumCommand::Add(n) => *sum + n,
                SumCommand::Sub(n) => sum.checked_sub(n).ok_or_else(less)?,
                SumCommand::Text(texts) => *sum + texts.len() as u64,
            };
            Ok(*sum)
        }

        fn has_image(&self) -> bool {
            ID_ != 8
        }

        fn capture_image(&self) -> impl FnOnce() -> u64 + Send + Sync + 'static {
            let sum = self.get();
            move || sum
        }

        fn restore(&self, image: u64) -> Result<(), StoreError> {
            *self.0.lock() = image;
            Ok(())
        }
    }

    type FirstTable = SumTable<1>;
    type SecondTable = SumTable<2>;
    /// A table whose commands are stored together with messages.
    type MessageTable = SumTable<9>;

    fn new_tables(max_feature_level: FeatureLevel) -> (Arc<FirstTable>, Arc<SecondTable>, Tables) {
        let (one, two) = (Arc::<FirstTable>::default(), Arc::<SecondTable>::default());
        let tables = Tables::new(max_feature_level)
            .with(one.clone())
            .with(two.clone())
            .with(Arc::<MessageTable>::default());
        (one, two, tables)
    }

    /// Returns a change that adds `n` to the sum in the first table.
    fn add(n: u64) -> Change {
        Change::new::<FirstTable>(&SumCommand::Add(n)).unwrap()
    }

    #[test]
    fn change_is_applied_atomically_and_in_order() {
        let (one, two, tables) = new_tables(2);
        let change = add(5)
            .with_command::<SecondTable>(&SumCommand::Add(7))
            .unwrap()
            .with_command::<FirstTable>(&SumCommand::Sub(2))
            .unwrap();
        assert_eq!((add(5).level(), change.level(), change.is_with_messages()), (1, 2, false));
        let outcomes = tables.apply(change.as_bytes(), false).unwrap();
        assert_eq!((one.get(), two.get(), outcomes.first::<FirstTable>()), (3, 7, Some(5)));
        // The second command belongs to an unknown table.
        let mut other = add(1).with_command::<SecondTable>(&SumCommand::Add(1)).unwrap().into_bytes();
        let second = add(1).into_bytes().len();
        other[second] = 77;
        assert!(tables.apply(&other, false).unwrap_err().to_string().contains("table 77"));
        assert_eq!((one.get(), two.get()), (3, 7));
        assert!(matches!(
            tables.apply(Change::new::<FirstTable>(&SumCommand::Sub(9)).unwrap().as_bytes(), false),
            Err(StoreError::Divergence(_))
        ));
    }

    #[test]
    fn invalid_change_is_refused_with_a_reason() {
        let (one, _, tables) = new_tables(1);
        let whole =
            add(300).with_command::<SecondTable>(&SumCommand::Text(vec!["x".into()])).unwrap().into_bytes();
        let first = add(300).into_bytes().len();
        for end in (0..whole.len()).filter(|end| *end != first) {
            assert!(tables.apply(&whole[..end], false).is_err(), "{end}");
        }
        let says = |bytes: &[u8]| tables.apply(bytes, false).unwrap_err().to_string();
        assert!(says(&[]).contains("without a command") && says(&[1]).contains("without a command"));
        assert!(says(&[0, 1]).contains("level 0"));
        let mut longer = whole.clone();
        longer[2] += 1;
        assert!(says(&longer).contains("table sum is followed by 1 unexpected bytes"), "{}", says(&longer));
        assert_eq!(one.get(), 0);
    }

    #[test]
    fn change_of_a_newer_release_is_refused_with_a_reason() {
        let newer = Change::new::<FirstTable>(&SumCommand::Sub(0)).unwrap();
        let says = |max_feature_level| {
            new_tables(max_feature_level).2.apply(newer.as_bytes(), false).map_err(|e| e.to_string())
        };
        assert!(says(2).is_ok());
        assert!(says(1).unwrap_err().contains("feature level 2, but this release reads only up to level 1"));
    }

    #[test]
    fn change_is_bounded_and_decoded_before_it_is_proposed() {
        let text = |len: usize| Change::new::<FirstTable>(&SumCommand::Text(vec![String::new(); len]));
        let change = text(CHANGE_BYTES_MAX - 100).unwrap();
        assert!(new_tables(1).2.apply(change.as_bytes(), false).is_ok());
        assert!(matches!(text(CHANGE_BYTES_MAX), Err(ChangeError::TooLarge(_))));
    }

    #[test]
    fn images_restore_their_tables() {
        let (_, _, from) = new_tables(1);
        from.apply(add(5).with_command::<SecondTable>(&SumCommand::Add(7)).unwrap().as_bytes(), false)
            .unwrap();
        let frozen = from.capture_images();
        from.apply(add(1).as_bytes(), false).unwrap();
        let images = frozen().unwrap();
        let (one, two, to) = new_tables(1);
        to.restore(&images).unwrap();
        assert_eq!((one.get(), two.get(), to.capture_images()().unwrap()), (5, 7, images.clone()));
        let refused = |image: TableImage| to.restore(&[image]).unwrap_err().to_string();
        assert!(refused(TableImage { table: 3, ..images[0].clone() }).contains("table 3"));
        assert!(refused(TableImage { version: 2, ..images[0].clone() }).contains("layout 2"));
        assert!(refused(TableImage { content: Bytes::new(), ..images[0].clone() }).contains("undecodable"));
    }

    #[test]
    fn commands_are_found_in_a_change_without_its_tables() {
        let change = add(5)
            .with_command::<SecondTable>(&SumCommand::Add(7))
            .unwrap()
            .with_command::<FirstTable>(&SumCommand::Sub(2))
            .unwrap();
        let of_one = |bytes: &[u8]| {
            commands(bytes).filter_map(|command| command.decode_as::<FirstTable>()).collect::<Vec<_>>()
        };
        let bytes = change.as_bytes();
        assert_eq!(of_one(bytes), [SumCommand::Add(5), SumCommand::Sub(2)]);
        assert_eq!(of_one(&bytes[..bytes.len() - 1]), [SumCommand::Add(5)]);
        assert_eq!((of_one(&[]), of_one(&[1])), (vec![], vec![]));
        let mut unreadable = bytes.to_vec();
        unreadable[6] = 77;
        assert_eq!(of_one(&unreadable), [SumCommand::Sub(2)]);
    }

    #[test]
    fn table_without_an_image_is_not_in_checkpoints() {
        let tables = new_tables(1).2.with(Arc::<SumTable<8>>::default());
        assert!(tables.capture_images()().unwrap().iter().all(|image| image.table != 8));
    }

    #[test]
    #[should_panic(expected = "two tables have number 1")]
    fn duplicate_table_number_panics() {
        let _ = new_tables(1).2.with(Arc::<FirstTable>::default());
    }

    /// A command for which [`Table::is_with_messages`] is true must share a log entry with its messages (*Invariant 7* in
    /// `ARCHITECTURE.md`). The rule is checked again when the change is applied.
    #[test]
    fn message_change_is_refused_without_its_messages() {
        let (_, _, tables) = new_tables(1);
        let change = Change::new::<MessageTable>(&SumCommand::Add(1)).unwrap();
        assert!(change.is_with_messages() && !add(1).is_with_messages());
        assert!(matches!(tables.apply(change.as_bytes(), false), Err(StoreError::Divergence(_))));
        assert_eq!(tables.apply(change.as_bytes(), true).unwrap().first::<MessageTable>(), Some(1));
    }
}
