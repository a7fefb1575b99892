//! Mends the subscriptions of one release of the Python client, which lists the letters of a new lite topic instead of its name.
//! Its consumer would otherwise get nothing until it sends its whole list, up to 30 s later.

use raftmq_grpc::Metadata;
use raftmq_grpc::pb::{LiteSubscriptionAction, SyncLiteSubscriptionRequest};

/// The language and the version of that client. It adds only one lite topic with each request.
const SPELLING_CLIENT: (&str, &str) = ("PYTHON", "5.1.2");

/// Replaces the letters in a request with the name that they spell. Returns true if it has changed the request.
pub(super) fn join_letters(client: &Metadata, request: &mut SyncLiteSubscriptionRequest) -> bool {
    let letters = &request.lite_topic_set;
    let is_spelled = (client.language.as_str(), client.client_version.as_str()) == SPELLING_CLIENT
        && request.action() == LiteSubscriptionAction::PartialAdd
        && letters.len() > 1
        && letters.iter().all(|letter| letter.chars().count() == 1);
    if is_spelled {
        request.lite_topic_set = vec![letters.concat()];
    }
    is_spelled
}

#[cfg(test)]
mod tests {
    use LiteSubscriptionAction::{CompleteAdd, PartialAdd};

    use super::*;

    #[test]
    fn only_the_additions_of_that_release_are_joined() {
        for (language, version, action, names, expected) in [
            ("PYTHON", "5.1.2", PartialAdd, "a - a 1", "a-a1"),
            ("PYTHON", "5.1.2", PartialAdd, "a bc", "a bc"),
            ("PYTHON", "5.1.2", CompleteAdd, "a b", "a b"),
            ("PYTHON", "5.1.1", PartialAdd, "a b", "a b"),
            ("JAVA", "5.1.2", PartialAdd, "a b", "a b"),
        ] {
            let client =
                Metadata { language: language.into(), client_version: version.into(), ..Metadata::default() };
            let lite_topic_set = names.split(' ').map(str::to_owned).collect();
            let mut request =
                SyncLiteSubscriptionRequest { action: action.into(), lite_topic_set, ..Default::default() };
            assert_eq!(join_letters(&client, &mut request), names != expected);
            assert_eq!(request.lite_topic_set.join(" "), expected);
        }
    }
}
