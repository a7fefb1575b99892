use super::*;

const SEGMENT: u64 = SEGMENT_BYTES_MIN;

/// A log in memory, which is read in pieces of a given length.
struct Memory(Bytes, usize);

impl LogSource for Memory {
    async fn read(&mut self, at: u64) -> Result<Bytes, ReadError> {
        let end = (at + self.1 as u64).min((at / SEGMENT + 1) * SEGMENT).min(self.0.len() as u64);
        Ok(self.0.slice(at as usize..end as usize))
    }

    fn place(&self, at: u64) -> String {
        at.to_string()
    }
}

/// Returns a log with frames of these lengths, and the range of each frame. A frame that does not fit begins the next segment.
fn log_of(lengths: &[u64]) -> (Vec<u8>, Vec<Range<u64>>) {
    let (mut log, mut ranges, mut chain) = (Vec::new(), Vec::new(), 0);
    for (index, len) in (0..).zip(lengths) {
        if log.len() as u64 % SEGMENT + len > SEGMENT {
            log.resize(log.len().next_multiple_of(SEGMENT as usize), 0);
        }
        let payload: Vec<_> = FRAME_MAGIC.into_iter().cycle().take((len - HEADER_BYTES) as usize).collect();
        let header = FrameHeader {
            kind: FrameKind::Command,
            payload_len: payload.len() as u32,
            records: 0,
            command_len: 0,
            term: 1,
            index,
            physical_offset: log.len() as u64,
            leader: 1,
            chain,
            payload_checksum: crc32c::crc32c(&payload),
        };
        let (bytes, checksum) = header.encode();
        log.extend(bytes.into_iter().chain(payload));
        ranges.push(header.physical_offset..header.end());
        chain = checksum;
    }
    (log, ranges)
}

/// Returns the indexes of the intact entries, and the corrupt ranges.
async fn read_all(log: Vec<u8>, certain_end: u64, piece: usize) -> (Vec<u64>, Vec<Range<u64>>) {
    let extent = Extent { segment_bytes: SEGMENT, start: 0, certain_end, possible_end: log.len() as u64 };
    let mut frames = Frames::new(Memory(log.into(), piece), extent).unwrap();
    let (mut entries, mut corrupt) = (Vec::new(), Vec::new());
    while let Some(found) = frames.next().await.unwrap() {
        match found {
            Found::Frame(frame) => entries.push(frame.header.index),
            Found::Corruption(corruption) => corrupt.push(corruption.range),
        }
    }
    (entries, corrupt)
}

#[tokio::test]
async fn any_flipped_byte_costs_only_its_entry() {
    let (log, ranges) = log_of(&[64, 100, 171, 90]);
    for (index, range) in (0..).zip(&ranges) {
        for (at, piece) in range.clone().flat_map(|at| [(at, 1), (at, 70), (at, 1000)]) {
            let mut flipped = log.clone();
            flipped[at as usize] ^= 0x10;
            let others = (0..4).filter(|other| *other != index).collect();
            assert_eq!(
                read_all(flipped, log.len() as u64, piece).await,
                (others, vec![range.clone()]),
                "{at} {piece}"
            );
        }
    }
}

#[tokio::test]
async fn short_end_of_a_segment_is_skipped() {
    let (mut log, ranges) = log_of(&[SEGMENT - 63, 100]);
    let end = log.len() as u64;
    assert_eq!(read_all(log.clone(), end, 5000).await, (vec![0, 1], vec![]));
    log[0] = 0;
    assert_eq!(read_all(log, end, 5000).await, (vec![1], std::iter::once(0..ranges[1].start).collect()));
}

#[tokio::test]
async fn torn_write_ends_the_log_unless_an_entry_follows() {
    let (mut log, ranges) = log_of(&[100, 100, 100]);
    log.resize(SEGMENT as usize, 0);
    let torn = |at: usize| [&log[..at], &[0], &log[at + 1..]].concat();
    assert_eq!(read_all(log.clone(), 100, 999).await, (vec![0, 1, 2], vec![]));
    assert_eq!(read_all(torn(299), 100, 999).await, (vec![0, 1], vec![]));
    assert_eq!(read_all(torn(299), 300, 999).await, (vec![0, 1], vec![ranges[2].clone()]));
    assert_eq!(read_all(torn(199), 100, 999).await, (vec![0, 2], vec![ranges[1].clone()]));
}

#[tokio::test]
async fn entry_of_another_log_is_reported() {
    let ((own, ranges), (other, _)) = (log_of(&[100, 100, 100]), log_of(&[90, 110, 100]));
    assert_eq!(
        read_all([&own[..200], &other[200..]].concat(), 300, 999).await,
        (vec![0, 1], vec![ranges[2].clone()])
    );
}

#[tokio::test]
async fn search_finds_the_segment_of_each_entry() {
    let (log, _) = log_of(&[SEGMENT / 2; 9]);
    let extent = Extent::exact(SEGMENT, 0..log.len() as u64);
    let mut frames = Frames::new(Memory(log.into(), 40_000), extent).unwrap();
    for index in 0..12 {
        frames.seek_segment_of(index).await;
        let Some(Found::Frame(first)) = frames.next().await.unwrap() else { panic!("no frame") };
        assert_eq!(first.header.index, index.min(8) / 2 * 2);
    }
}
