//! The target for the parameters of operators' queries and actions, and for the text that their results show.

use raftmq_api::text::{indented_json, one_line};
use raftmq_api::time::{Position, parse_duration};
use raftmq_api::{Body, OPERATIONS, parse_position};

/// Takes the first byte as the choice of an operation, and the rest as its fields: `NAME=VALUE&NAME=VALUE`.
pub(crate) fn fuzz_operation(data: &[u8]) {
    let Some((choice, data)) = data.split_first() else { return };
    let (spec, text) = (&OPERATIONS[usize::from(*choice) % OPERATIONS.len()], String::from_utf8_lossy(data));
    let pairs = text.split('&').filter_map(|field| field.split_once('='));
    let fields: Vec<_> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    for (_, value) in &fields {
        let _ = (Position::parse(value), parse_duration(value), parse_position(value));
    }
    if let Ok(request) = spec.request(Default::default(), &fields) {
        let request = request.with_absolute_times(1 << 40, |utc_ms| utc_ms);
        assert!(request.to_http().target.bytes().all(|byte| byte.is_ascii_graphic()));
        let _ = request.effect();
    }
    assert!(!one_line(data).contains(char::is_control));
    assert!(data.starts_with(&Body::new(data, usize::from(*choice)).bytes()));
    let _ = indented_json(data);
}
