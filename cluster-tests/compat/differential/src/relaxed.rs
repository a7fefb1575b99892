//! Parses JSON as Java's fastjson prints it. Unlike in standard JSON, a key can be an unquoted number or a whole object
//! (`{{"queueId":0}:1}`). Such a key is converted to a string that contains its JSON text.

use anyhow::{Result, bail, ensure};
use serde_json::{Map, Value};

/// The limit on the nesting depth of values.
const DEPTH_MAX: usize = 64;

/// Parses one value, which has to take up all of `text`.
pub fn parse(text: &str) -> Result<Value> {
    let mut parser = Parser { text, at: 0 };
    let value = parser.parse_value(0)?;
    parser.skip_blanks();
    ensure!(parser.at == text.len(), "unexpected text after the value at byte {}", parser.at);
    Ok(value)
}

struct Parser<'a> {
    text: &'a str,
    at: usize,
}

impl Parser<'_> {
    fn rest(&self) -> &str {
        &self.text[self.at..]
    }

    fn skip_blanks(&mut self) {
        self.at += self.rest().len() - self.rest().trim_start().len();
    }

    /// Skips whitespace, then consumes `token` if it is the next character. Returns true if it was.
    fn skip_if_next(&mut self, token: char) -> bool {
        self.skip_blanks();
        let found = self.rest().starts_with(token);
        if found {
            self.at += token.len_utf8();
        }
        found
    }

    fn parse_value(&mut self, depth: usize) -> Result<Value> {
        ensure!(depth < DEPTH_MAX, "more than {DEPTH_MAX} levels");
        if self.skip_if_next('{') {
            return self.parse_object(depth);
        }
        if self.skip_if_next('[') {
            return self.parse_array(depth);
        }
        self.parse_scalar()
    }

    fn parse_object(&mut self, depth: usize) -> Result<Value> {
        let mut members = Map::new();
        if self.skip_if_next('}') {
            return Ok(Value::Object(members));
        }
        loop {
            let key = match self.parse_value(depth + 1)? {
                Value::String(key) => key,
                other => other.to_string(),
            };
            ensure!(self.skip_if_next(':'), "no colon at byte {}", self.at);
            members.insert(key, self.parse_value(depth + 1)?);
            if self.skip_if_next('}') {
                return Ok(Value::Object(members));
            }
            ensure!(self.skip_if_next(','), "neither comma nor end at byte {}", self.at);
        }
    }

    fn parse_array(&mut self, depth: usize) -> Result<Value> {
        let mut elements = Vec::new();
        if self.skip_if_next(']') {
            return Ok(Value::Array(elements));
        }
        loop {
            elements.push(self.parse_value(depth + 1)?);
            if self.skip_if_next(']') {
                return Ok(Value::Array(elements));
            }
            ensure!(self.skip_if_next(','), "neither comma nor end at byte {}", self.at);
        }
    }

    /// Parses a string, a number, a boolean or null.
    fn parse_scalar(&mut self) -> Result<Value> {
        let mut values = serde_json::Deserializer::from_str(self.rest()).into_iter::<Value>();
        let Some(value) = values.next() else { bail!("no value at byte {}", self.at) };
        // If serde_json fails, the value might be an unquoted key, as in `0:`. Parse it again without the text that follows it.
        match value {
            Ok(value) => {
                self.at += values.byte_offset();
                Ok(value)
            }
            Err(_) => self.parse_bare_key(),
        }
    }

    fn parse_bare_key(&mut self) -> Result<Value> {
        let end = self.rest().find([':', ',', '}', ']']).unwrap_or(self.rest().len());
        let value = serde_json::from_str(self.rest()[..end].trim())?;
        self.at += end;
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keys_may_be_numbers_and_objects() {
        let text = r#" {"a":{0:"x",1:"y"},"t":{{"brokerName":"b","queueId":0}:{"max":5},{"queueId":1}:2}, "l":[1, {}]} "#;
        let parsed = parse(text).unwrap();
        assert_eq!(parsed["a"], json!({"0": "x", "1": "y"}));
        assert_eq!(parsed["t"][r#"{"brokerName":"b","queueId":0}"#]["max"], 5);
        assert_eq!(parsed["l"], json!([1, {}]));
        for wrong in ["", "{", "{1}", "[1,]", "1 2", &"[".repeat(100)] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
