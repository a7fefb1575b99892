//! Repairs units that the disk has corrupted, and units that an earlier release wrote without a checksum.
//!
//! A unit without a checksum is compared with its record and gets a checksum. A corrupt unit is rebuilt from the log: the
//! neighbouring units show which part of the log contains its record. So a reader gets the right unit at once, and only a small
//! part of the log is read.

use super::unit::{DecodedUnit, UNIT_BYTES, UNIT_SIZE, Unit, UnitPosition};
use super::unit_log::{QueueName, UnitLog, Verdict};
use crate::error::StoreError;
use crate::files::mapped_file_queue::{MappedFileQueue, PositionedFile};

/// One call of `confirm_units` adds checksums to at most this many units, which is as many as a pull reads.
const CONFIRMED_UNITS_MAX: u64 = 64;
/// One call of `rebuild` rebuilds at most this many units. That is enough for a whole file of the default size.
const REPAIRED_UNITS_MAX: u64 = 100_000;

/// Gives access to a queue's files, in order to repair the units in them.
pub(super) struct UnitFiles<'a> {
    pub(super) files: &'a MappedFileQueue,
    /// A hash of the topic and the queue id.
    pub(super) queue_hash: u32,
    /// The log that units are rebuilt from; `None` for a queue without a store.
    pub(super) log: Option<&'a dyn UnitLog>,
    /// The queue offset just past the last unit.
    pub(super) end: u64,
    /// All records that the units point to are below this physical offset.
    pub(super) physical_end: u64,
}

impl UnitFiles<'_> {
    /// Repairs the unit at queue offset `from`, whose checksum did not match, and adds it to `units`. Later units below `end` are
    /// added too if they were repaired along with it. Only one reader at a time may call this function.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the log has no record for the unit, or is corrupt there itself. [`StoreError::Illegal`] if no
    /// file has the unit any more.
    pub(super) fn read(&self, from: u64, end: u64, units: &mut Vec<Unit>) -> Result<(), StoreError> {
        let found = self.examine(from)?;
        let Some(log) = self.log else {
            units.push(self.without_log(from, found)?);
            return Ok(());
        };
        match found {
            DecodedUnit::Intact(unit) => units.push(unit),
            DecodedUnit::WithoutChecksum(_) if self.confirm_units(log, from, end, units)? => {}
            DecodedUnit::WithoutChecksum(_) | DecodedUnit::Corrupt => self.rebuild(log, from, end, units)?,
        }
        Ok(())
    }

    /// Handles a unit when there is no log to repair it from: a missing checksum is tolerated, and a corrupt unit is an error.
    fn without_log(&self, queue_offset: u64, found: DecodedUnit) -> Result<Unit, StoreError> {
        match found {
            DecodedUnit::Intact(unit) | DecodedUnit::WithoutChecksum(unit) => Ok(unit),
            DecodedUnit::Corrupt => {
                Err(self.corrupt_unit_error(queue_offset, "this is not a unit of the queue"))
            }
        }
    }

    fn corrupt_unit_error(&self, queue_offset: u64, what: &str) -> StoreError {
        let (path, position) = self.files.path_at(queue_offset * UNIT_BYTES);
        StoreError::Corrupt {
            path,
            position,
            physical_offset: queue_offset * UNIT_BYTES,
            what: what.to_owned(),
        }
    }

    fn position_of(&self, queue_offset: u64) -> UnitPosition {
        UnitPosition { queue_hash: self.queue_hash, queue_offset }
    }

    /// Decodes the unit at a queue offset that is in a file.
    fn examine(&self, queue_offset: u64) -> Result<DecodedUnit, StoreError> {
        let found = self.file_at(queue_offset)?;
        let PositionedFile { start, file } =
            found.ok_or_else(|| missing_unit_error(self.files, queue_offset))?;
        let (units, _) = file.bytes().as_chunks::<UNIT_SIZE>();
        Ok(Unit::examine(
            &units[(queue_offset - start / UNIT_BYTES) as usize],
            self.position_of(queue_offset),
        ))
    }

    /// Compares the units from `from` on that lack a checksum with their records in the log. Those that match are added to
    /// `units` and rewritten with a checksum. Returns `false` if no unit was added, so that the one at `from` has to be rebuilt.
    fn confirm_units(
        &self,
        log: &dyn UnitLog,
        from: u64,
        end: u64,
        units: &mut Vec<Unit>,
    ) -> Result<bool, StoreError> {
        let (mut confirmed, before) = (Vec::new(), units.len());
        for queue_offset in from..end.min(self.end).min(from + CONFIRMED_UNITS_MAX) {
            let DecodedUnit::WithoutChecksum(unit) = self.examine(queue_offset)? else { break };
            match log.verify_unit(&self.name(), queue_offset, &unit) {
                Verdict::Right => confirmed.push(unit),
                // The record cannot be read, but the unit is plausible. It is returned as it is, and gets no checksum.
                Verdict::Unknown if confirmed.is_empty() && self.is_in_order(queue_offset, unit)? => {
                    units.push(unit);
                    return Ok(true);
                }
                Verdict::Unknown | Verdict::Wrong => break,
            }
        }
        self.overwrite(from, &confirmed);
        units.append(&mut confirmed);
        Ok(units.len() > before)
    }

    /// True if a unit's physical offset is above that of the previous unit, or if the previous unit is missing or corrupt.
    fn is_in_order(&self, queue_offset: u64, unit: Unit) -> Result<bool, StoreError> {
        let first = self.files.range().map_or(0, |range| range.start / UNIT_BYTES);
        if queue_offset <= first {
            return Ok(true);
        }
        Ok(match self.examine(queue_offset - 1)? {
            DecodedUnit::Intact(before) | DecodedUnit::WithoutChecksum(before) => {
                before.physical_offset < unit.physical_offset
            }
            DecodedUnit::Corrupt => true,
        })
    }

    /// Rebuilds the corrupt unit at `from` and its corrupt neighbours.
    fn rebuild(
        &self,
        log: &dyn UnitLog,
        from: u64,
        end: u64,
        units: &mut Vec<Unit>,
    ) -> Result<(), StoreError> {
        let (first, last) = (self.files.range().map_or(0, |range| range.start / UNIT_BYTES), self.end);
        let (mut begin, mut before) = (from, None);
        while before.is_none() && begin > first && from - begin < REPAIRED_UNITS_MAX {
            before = self.read_intact(log, begin - 1)?;
            begin -= u64::from(before.is_none());
        }
        let (mut until, mut after) = (from + 1, None);
        while after.is_none() && until < last && until - begin < REPAIRED_UNITS_MAX {
            after = self.read_intact(log, until)?;
            until += u64::from(after.is_none());
        }
        let within = (
            before.map(|unit| unit.physical_offset),
            after.map_or_else(|| self.physical_end, |unit| unit.physical_offset),
        );
        let (path, position) = self.files.path_at(begin * UNIT_BYTES);
        let rebuilt = log.find_units(&self.name(), begin..until, within).inspect_err(|error| {
            tracing::error!(
                event = "corrupt-data",
                ?path,
                position,
                "corrupt units of a queue cannot be rebuilt now: {error}"
            );
        })?;
        let Some(rebuilt) = rebuilt else {
            let error = self.corrupt_unit_error(
                from,
                "this is not a unit of the queue, and the log has no record for it",
            );
            log.report_bad_view(&error);
            return Err(error);
        };
        self.overwrite(begin, &rebuilt);
        tracing::error!(
            event = "corrupt-data",
            ?path,
            position,
            queue_offset = begin,
            units = rebuilt.len(),
            "corrupt units of a queue were rebuilt from the log"
        );
        units.extend(rebuilt.iter().skip((from - begin) as usize).take((end - from) as usize));
        Ok(())
    }

    /// Returns the unit at a queue offset if it can be trusted: its checksum is right, or it has none but matches its record.
    fn read_intact(&self, log: &dyn UnitLog, queue_offset: u64) -> Result<Option<Unit>, StoreError> {
        Ok(match self.examine(queue_offset)? {
            DecodedUnit::Intact(unit) => Some(unit),
            DecodedUnit::WithoutChecksum(unit) => {
                let verdict = log.verify_unit(&self.name(), queue_offset, &unit);
                (verdict == Verdict::Right).then_some(unit)
            }
            DecodedUnit::Corrupt => None,
        })
    }

    /// Writes rebuilt units to the files. If the disk refuses, the next reader rebuilds them again.
    fn overwrite(&self, from: u64, units: &[Unit]) {
        let mut rest = units;
        let mut next = from;
        while !rest.is_empty() {
            let Ok(Some(PositionedFile { start, file })) = self.file_at(next) else { return };
            let capacity = (file.len() / UNIT_BYTES - (next - start / UNIT_BYTES)) as usize;
            let (now, later) = rest.split_at(capacity.min(rest.len()));
            let bytes: Vec<u8> =
                (next..).zip(now).flat_map(|(offset, unit)| unit.encode(self.position_of(offset))).collect();
            if let Err(error) = file.write_at(next * UNIT_BYTES - start, &bytes) {
                tracing::warn!(event = "disk-failure", path = ?file.path(), %error, "rebuilt units of a queue cannot be written");
                return;
            }
            (next, rest) = (next + now.len() as u64, later);
        }
    }

    fn file_at(&self, queue_offset: u64) -> Result<Option<PositionedFile>, StoreError> {
        let position = queue_offset * UNIT_BYTES;
        self.files.file_at(position).or_else(|error| replace_lost_file(self.files, self.log, position, error))
    }

    /// Returns the queue's topic and id, taken from the path of its directory.
    fn name(&self) -> QueueName<'_> {
        QueueName::of_dir(self.files.dir())
    }
}

/// The error for an offset that no file holds, because it has expired or its topic was dropped.
pub(super) fn missing_unit_error(files: &MappedFileQueue, queue_offset: u64) -> StoreError {
    StoreError::Illegal(format!(
        "{} does not hold queue offset {queue_offset} any more",
        files.dir().display()
    ))
}

/// Handles `error` from opening the file that holds `position`. If the file is missing or damaged, replaces it with an empty one,
/// whose units are then rebuilt when they are read.
///
/// # Errors
/// Returns `error` if the file is not lost, or if there is no log.
#[cold]
pub(super) fn replace_lost_file(
    files: &MappedFileQueue,
    log: Option<&dyn UnitLog>,
    position: u64,
    error: StoreError,
) -> Result<Option<PositionedFile>, StoreError> {
    let is_lost = match &error {
        StoreError::Io { source, .. } => source.kind() == std::io::ErrorKind::NotFound,
        StoreError::Corrupt { .. } | StoreError::Contradiction { .. } => true,
        _ => false,
    };
    if !is_lost || log.is_none() {
        return Err(error);
    }
    tracing::error!(
        event = "corrupt-data",
        "a file of a queue is lost, and is rebuilt from the log: {error}"
    );
    files.recreate(position)
}
