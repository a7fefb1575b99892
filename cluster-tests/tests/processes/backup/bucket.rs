//! A bucket in memory, which answers the few requests of S3 that backups use.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

type Objects = BTreeMap<String, Vec<u8>>;

pub(super) const ACCESS_KEY: &str = "tester";

/// The bucket `bucket`. It serves until the test program ends.
pub(super) struct Bucket {
    pub(super) address: SocketAddr,
    pub(super) objects: Arc<Mutex<Objects>>,
}

impl Bucket {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let bucket = Self { address: listener.local_addr().unwrap(), objects: Arc::default() };
        let objects = bucket.objects.clone();
        std::thread::spawn(move || listener.incoming().for_each(|stream| serve(&stream.unwrap(), &objects)));
        bucket
    }
}

fn serve(mut stream: &TcpStream, objects: &Mutex<Objects>) {
    let mut reader = BufReader::new(stream);
    let head: Vec<_> =
        reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    let mut body = vec![0; header("content-length: ").parse().unwrap_or(0)];
    reader.read_exact(&mut body).unwrap();
    let words: Vec<_> = head[0].split(' ').collect();
    let (mut objects, key) = (objects.lock().unwrap(), words[1].strip_prefix("/bucket/"));
    let (status, body) = match (words[0], key) {
        _ if !header("authorization: ").contains(&format!("Credential={ACCESS_KEY}/")) => {
            (403, b"<Error><Code>InvalidAccessKeyId</Code></Error>".to_vec())
        }
        ("PUT", Some(key)) => (200, objects.insert(key.to_owned(), body).map_or(Vec::new(), |_| Vec::new())),
        ("DELETE", Some(key)) => (objects.remove(key).map_or(404, |_| 200), Vec::new()),
        ("GET", Some(key)) => objects.get(key).map_or((404, Vec::new()), |content| (200, content.clone())),
        _ => (200, list(&objects, words[1]).into()),
    };
    let headers = "ETag: \"1\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\nConnection: close";
    write!(stream, "HTTP/1.1 {status} -\r\n{headers}\r\nContent-Length: {}\r\n\r\n", body.len()).unwrap();
    stream.write_all(&body).unwrap();
}

/// Lists the objects and folders directly below the prefix in `url`.
fn list(objects: &Objects, url: &str) -> String {
    let prefix = url
        .split(['?', '&'])
        .find_map(|field| field.strip_prefix("prefix="))
        .unwrap_or_default()
        .replace("%2F", "/");
    let item = |(key, content): (&String, &Vec<u8>)| {
        Some(match key.strip_prefix(&prefix)?.split_once('/') {
            Some((folder, _)) => {
                format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
            }
            None => format!(
                "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
                content.len()
            ),
        })
    };
    let items: BTreeSet<_> = objects.iter().filter_map(item).collect();
    format!("<ListBucketResult>{}</ListBucketResult>", items.into_iter().collect::<String>())
}
