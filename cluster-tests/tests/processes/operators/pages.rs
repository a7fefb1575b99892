//! The web UI as a browser without JavaScript uses it.

use std::collections::BTreeSet;

use super::shop::{Shop, assert_inert, http};

#[test]
fn every_linked_page_renders_and_keeps_users_text_as_text() {
    let mut shop = Shop::start();
    shop.pop_orders();
    assert!(http(shop.address, "GET /", "Accept: text/html\r\n", "").head.contains("location: /ui\r\n"));
    let (mut seen, mut open, mut hostile_pages) = (BTreeSet::new(), vec!["/ui".to_owned()], 0);
    while let Some(url) = open.pop() {
        let answer = http(shop.address, &format!("GET {url}"), "", "");
        assert_eq!(answer.status, 200, "{url}: {}", answer.body);
        assert!(answer.head.contains("content-security-policy: default-src 'none';"), "{url}");
        if answer.head.contains("content-type: text/csv") {
            assert_inert(&answer.body);
            assert!(!answer.body.contains("\"=1+1"), "{url}");
        } else if answer.head.contains("content-type: text/html") {
            assert_inert(&answer.body);
            assert!(!answer.body.contains("<script>"), "{url}");
            hostile_pages += usize::from(
                answer.body.contains(r"&lt;script&gt;alert(1)&lt;/script&gt;\x1b[2J\u{9b}\u{202e}"),
            );
            let links = answer
                .body
                .split(" href=\"")
                .skip(1)
                .map(|rest| rest.split('"').next().unwrap().replace("&amp;", "&"));
            // Each order is tried on one page, and leads no further.
            let key =
                |link: &str| link.split_once("sort=").map_or(link.to_owned(), |(_, by)| format!("/ui {by}"));
            let links = links.filter(|link| link != "#main" && !url.contains("sort="));
            open.extend(links.filter(|link| seen.insert(key(link))));
            if !url.contains('?') {
                let chinese =
                    http(shop.address, &format!("GET {url}"), "Accept-Language: zh-CN\r\n", "").body;
                assert_inert(&chinese);
                assert!(chinese.contains(">消费者组</a>") && !chinese.contains("<script>"), "{url}");
            }
        }
    }
    assert!(seen.iter().all(|link| link.starts_with("/ui")), "{seen:?}");
    assert!(http(shop.address, "GET /ui/groups/workers/in-flight", "", "").body.contains("Acknowledge"));
    assert!(seen.len() > 50 && hostile_pages >= 5, "{} pages, {hostile_pages} with the text", seen.len());
}

#[test]
fn action_runs_only_when_it_is_confirmed_on_an_own_page() {
    let shop = Shop::start();
    let post = |headers: &str, more: &str| {
        http(
            shop.address,
            "POST /ui/actions/ResetOffsets",
            headers,
            &format!("group=billing&topic=Orders&to=first&queue=&back=/ui/groups{more}"),
        )
    };
    let question = post("", "").body;
    assert!(
        question.contains("to the first message") && question.contains("gets 2 messages again and skips 0"),
        "{question}"
    );
    assert_eq!(post("Sec-Fetch-Site: cross-site\r\n", "&confirmed=true").status, 403);
    assert_eq!(shop.get("/groups/billing")["lag"], 1);
    let done = post("Sec-Fetch-Site: same-origin\r\n", "&confirmed=true");
    assert!(done.head.contains("location: /ui/groups\r\n"), "{}", done.head);
    assert_eq!(shop.get("/groups/billing")["lag"], 3);
    let cookie = done.head.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap();
    assert!(
        http(shop.address, "GET /ui/groups", &format!("Cookie: {cookie}\r\n"), "")
            .body
            .contains("The offsets are reset.")
    );
}
