//! Fuzz targets for records, their parts, and filter expressions.

use raftmq_filter::Expression;
use raftmq_message::batch::{BatchIter, BatchMessage, ReceivedMessage};
use raftmq_message::id::OffsetMessageId;
use raftmq_message::record::patch_positions;
use raftmq_message::{RecordIter, RecordView, properties as list, timer, topic};

/// Parses the input as a sequence of records.
pub(crate) fn fuzz_record(data: &[u8]) {
    let mut end = 0;
    for record in RecordIter::new(data) {
        let Ok(record) = record else { break };
        end += record.total_size();
        check_record(&record);
        let mut moved = record.bytes().to_vec();
        patch_positions(&mut moved, 7, 8, 9).expect("the record is complete");
        let moved = RecordView::parse(&moved).expect("only the positions have changed");
        let positions = (moved.queue_offset(), moved.physical_offset(), moved.store_timestamp_ms());
        assert_eq!((positions, moved.body()), ((7, 8, 9), record.body()));
    }
    assert!(end <= data.len());
}

/// Reads the record's fields, which must not panic, and asserts that its message id survives formatting and parsing.
fn check_record(record: &RecordView<'_>) {
    let numbers = (record.magic(), record.body_crc(), record.queue_id(), record.flag(), record.sys_flag());
    let hosts = (record.born_host(), record.store_host());
    let _ = (numbers, hosts, record.reconsume_times(), record.prepared_transaction_offset());
    let _ = topic::validate_topic(record.topic());
    timer::due_ms(record.properties());
    check_properties(record.properties());
    // The parser accepts a negative physical offset, but a message id cannot represent one.
    let Ok(physical_offset) = u64::try_from(record.physical_offset()) else { return };
    let id = OffsetMessageId { store_host: record.store_host(), physical_offset };
    assert_eq!(
        OffsetMessageId::parse(&id.format()).expect("a formatted id can be parsed").format().as_str(),
        id.format().as_str()
    );
}

/// Asserts that getting, setting and removing properties give consistent results on the encoded property list `text`.
fn check_properties(text: &str) {
    let names: Vec<&str> = list::iter(text).map(|(name, _)| name).collect();
    for name in names.iter().take(20) {
        let value = list::get(text, name).expect("the list contains this name");
        let mut values = [None];
        list::get_all(text, &[name], &mut values);
        assert_eq!(values, [Some(value)]);
        assert_eq!(list::get(&list::remove(text, name), name), None);
        assert_eq!(list::get(&list::set(text, name, "x"), name), Some("x"));
        list::split_keys(value).for_each(drop);
    }
    list::remove_all(text, &names);
}

/// Parses the input as the body of a batch.
pub(crate) fn fuzz_batch(data: &[u8]) {
    let Ok(messages) = BatchIter::new(data).collect::<Result<Vec<_>, _>>() else { return };
    // Invalid UTF-8 is replaced by a character that may be longer, so the length comparison below would fail.
    if messages.iter().any(|message| message.properties.contains(char::REPLACEMENT_CHARACTER)) {
        return;
    }
    let mut encoded = Vec::new();
    for ReceivedMessage { flag, body, properties } in &messages {
        let message = BatchMessage { flag: *flag, body, properties };
        message.encode_into(&mut encoded).expect("a parsed message can be encoded");
    }
    assert_eq!(encoded.len(), data.len());
}

/// Parses the input as a list of properties.
pub(crate) fn fuzz_properties(data: &[u8]) {
    if let Ok(text) = std::str::from_utf8(data) {
        check_properties(text);
        timer::due_ms(text);
    }
}

/// Parses the input as an offset message id.
pub(crate) fn fuzz_message_id(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(id) = OffsetMessageId::parse(text) {
        let reparsed = OffsetMessageId::parse(&id.format()).expect("a formatted id can be parsed");
        assert_eq!((reparsed.store_host, reparsed.physical_offset), (id.store_host, id.physical_offset));
    }
}

/// Splits the input at zero bytes. Compiles the first part as a filter expression, and evaluates it with the other parts as the
/// values of the properties that it refers to.
pub(crate) fn fuzz_expression(data: &[u8]) {
    /// A compiled expression may use this many bytes of memory per byte of source text. The factor is high because even a short
    /// operand compiles to both a value and an operation.
    const MEMORY_PER_SOURCE_BYTE: usize = 256;
    let mut parts = data.split(|byte| *byte == 0).map(std::str::from_utf8);
    let Some(Ok(source)) = parts.next() else { return };
    let Ok(expression) = Expression::compile(source) else { return };
    assert!(expression.memory_bytes() <= 1024 + source.len() * MEMORY_PER_SOURCE_BYTE);
    assert!(expression.operations() <= 16 * source.len());
    let values: Vec<&str> = parts.map_while(Result::ok).collect();
    let names: Vec<String> = expression.properties().map(str::to_owned).collect();
    let property = |name: &str| {
        let at = names
            .iter()
            .position(|property_name| property_name == name)
            .expect("the expression lists its properties");
        values.get(at).copied().filter(|value| !value.is_empty())
    };
    let outcome = expression.evaluate(property);
    assert_eq!(expression.matches(property), outcome == Ok(Some(true)));
}
