//! A bucket in memory, which answers the requests of S3 that backups and archives use. It follows the documented behaviour of
//! one vendor. It also serves as an HTTP proxy, so that a test can use the vendor's host name without leaving this machine.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub(super) const ACCESS_KEY: &str = "tester";
const PART_BYTES_MIN: usize = 5 << 20;

/// The ways in which a service differs from others.
#[derive(Clone, Copy)]
pub(super) struct Profile {
    /// The URL of the bucket `bucket`.
    pub(super) url: &'static str,
    /// The region that a signature has to name.
    region: &'static str,
    /// The error code for a request that has the bucket in its path.
    path_style_refusal: Option<&'static str>,
    /// True if a range that ends behind a file gets the whole file.
    ignores_long_ranges: bool,
    needs_checksums: bool,
    needs_equal_parts: bool,
}

pub(super) const MINIO: Profile = Profile {
    url: "http://minio.test:9000/bucket",
    region: "us-east-1",
    path_style_refusal: None,
    ignores_long_ranges: false,
    needs_checksums: false,
    needs_equal_parts: false,
};
pub(super) const S3: Profile =
    Profile { url: "http://bucket.s3.eu-west-1.amazonaws.com", region: "eu-west-1", ..MINIO };
pub(super) const S3_WITH_OBJECT_LOCK: Profile = Profile { needs_checksums: true, ..S3 };
pub(super) const OSS: Profile = Profile {
    url: "http://bucket.oss-cn-hangzhou.aliyuncs.com",
    region: "cn-hangzhou",
    path_style_refusal: Some("SecondLevelDomainForbidden"),
    ignores_long_ranges: true,
    ..MINIO
};
pub(super) const COS: Profile = Profile {
    url: "http://bucket.cos.ap-guangzhou.myqcloud.com",
    region: "ap-guangzhou",
    path_style_refusal: Some("PathStyleDomainForbidden"),
    ..MINIO
};
pub(super) const R2: Profile = Profile {
    url: "http://0123.r2.cloudflarestorage.com/bucket",
    region: "auto",
    needs_equal_parts: true,
    ..MINIO
};
pub(super) const GCS: Profile =
    Profile { url: "http://storage.googleapis.com/bucket", region: "auto", ..MINIO };
/// This has the rules of all vendors, for tests that take too long to run for each of them.
pub(super) const STRICTEST: Profile = Profile { needs_checksums: true, needs_equal_parts: true, ..OSS };

#[derive(Default)]
pub(super) struct Content {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// The objects in a storage class without instant reads.
    pub(super) frozen: BTreeSet<String>,
    /// If this is set, the next part of an upload takes that long, and then fails.
    pub(super) slow_failure: Option<Duration>,
    /// The parts of each upload that was begun.
    pub(super) uploads: Vec<BTreeMap<u32, Vec<u8>>>,
    pub(super) completed_uploads: usize,
}

/// The bucket `bucket`. It serves until the test program ends.
#[derive(Clone)]
pub(super) struct Bucket {
    pub(super) address: SocketAddr,
    profile: Profile,
    content: Arc<Mutex<Content>>,
}

struct Request {
    method: String,
    path: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

struct Answer {
    status: u16,
    headers: String,
    body: Vec<u8>,
}

fn success(body: impl Into<Vec<u8>>) -> Answer {
    Answer { status: 200, headers: String::new(), body: body.into() }
}

fn refusal(status: u16, code: &str) -> Answer {
    Answer { status, ..success(format!("<Error><Code>{code}</Code></Error>")) }
}

impl Request {
    /// Returns `None` if the client has left.
    fn read(stream: &TcpStream) -> Option<Self> {
        let mut reader = BufReader::new(stream);
        let head: Vec<_> =
            reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let pair = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let headers: BTreeMap<_, _> =
            head.iter().filter_map(|line| line.split_once(": ")).map(pair).collect();
        let mut body = vec![0; headers.get("content-length").map_or(0, |bytes| bytes.parse().unwrap())];
        reader.read_exact(&mut body).ok()?;
        let words: Vec<_> = head.first()?.split(' ').collect();
        let target = words[1].trim_start_matches(&format!("http://{}", headers["host"])).replace("%2F", "/");
        let mut pieces = target.split(['?', '&']);
        let path = pieces.next()?.to_owned();
        let query = pieces.map(|field| field.split_once('=').unwrap_or((field, ""))).map(pair).collect();
        Some(Self { method: words[0].to_owned(), path, query, headers, body })
    }

    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

impl Bucket {
    pub(super) fn start(profile: Profile) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let bucket = Self { address: listener.local_addr().unwrap(), profile, content: Arc::default() };
        let server = bucket.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let server = server.clone();
                std::thread::spawn(move || server.serve(&stream.unwrap()));
            }
        });
        bucket
    }

    pub(super) fn content(&self) -> MutexGuard<'_, Content> {
        self.content.lock().unwrap()
    }

    fn serve(&self, mut stream: &TcpStream) {
        let Some(request) = Request::read(stream) else { return };
        let Answer { status, headers, body } = self.answer(request);
        let common = "ETag: \"1\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\nConnection: close";
        let head =
            format!("HTTP/1.1 {status} -\r\n{common}\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
        // A client that wants only the headers leaves early.
        let _ = stream.write_all(&[head.as_bytes(), &body].concat());
    }

    fn answer(&self, request: Request) -> Answer {
        let profile = self.profile;
        let path = match (request.header("host").starts_with("bucket."), profile.path_style_refusal) {
            (true, _) => Some(request.path.as_str()),
            (false, Some(code)) => return refusal(403, code),
            (false, None) => request.path.strip_prefix("/bucket"),
        };
        let Some(key) = path.map(|path| path.trim_start_matches('/').to_owned()) else {
            return refusal(404, "NoSuchBucket");
        };
        let signature = request.header("authorization");
        let has_checksum = !request.header("x-amz-checksum-sha256").is_empty();
        match request.method.as_str() {
            _ if !signature.contains(&format!("Credential={ACCESS_KEY}/")) => {
                refusal(403, "InvalidAccessKeyId")
            }
            _ if !signature.contains(&format!("/{}/s3/", profile.region)) => {
                refusal(400, "AuthorizationHeaderMalformed")
            }
            "PUT" if profile.needs_checksums && !has_checksum => refusal(400, "InvalidRequest"),
            _ if request.query.contains_key("uploadId") => self.continue_upload(key, request),
            "POST" if request.query.contains_key("uploads") => {
                let mut content = self.content();
                content.uploads.push(BTreeMap::new());
                success(format!("<R><UploadId>{}</UploadId></R>", content.uploads.len() - 1))
            }
            "PUT" => {
                let mut content = self.content();
                content.frozen.remove(&key);
                content.objects.insert(key, request.body);
                success("")
            }
            "DELETE" => {
                self.content().objects.remove(&key).map_or(refusal(404, "NoSuchKey"), |_| success(""))
            }
            "GET" if key.is_empty() => {
                success(self.list(request.query.get("prefix").map_or("", String::as_str)))
            }
            "GET" => self.read(&key, request.header("range")),
            // Google Cloud Storage, for one, lacks the request that deletes several files.
            _ => refusal(400, "NotImplemented"),
        }
    }

    fn continue_upload(&self, key: String, request: Request) -> Answer {
        let upload: usize = request.query["uploadId"].parse().unwrap();
        if let Some(number) = request.query.get("partNumber") {
            let failure = self.content().slow_failure.take();
            if let Some(time) = failure {
                std::thread::sleep(time);
                return refusal(500, "InternalError");
            }
            self.content().uploads[upload].insert(number.parse().unwrap(), request.body);
            return success("");
        }
        let mut content = self.content();
        let parts = Vec::from_iter(std::mem::take(&mut content.uploads[upload]).into_values());
        let sizes: BTreeSet<_> = parts.iter().rev().skip(1).map(Vec::len).collect();
        if request.method == "DELETE" {
            success("")
        } else if sizes.first().is_some_and(|size| *size < PART_BYTES_MIN) {
            refusal(400, "EntityTooSmall")
        } else if self.profile.needs_equal_parts && sizes.len() > 1 {
            refusal(400, "InvalidPart")
        } else {
            content.objects.insert(key, parts.concat());
            content.completed_uploads += 1;
            success("<R><ETag>1</ETag></R>")
        }
    }

    fn read(&self, key: &str, range: &str) -> Answer {
        let content = self.content();
        let Some(object) = content.objects.get(key) else { return refusal(404, "NoSuchKey") };
        let range = range.strip_prefix("bytes=").and_then(|range| range.split_once('-'));
        let size = object.len();
        match range.map(|(first, last)| (first.parse::<usize>().unwrap(), last.parse::<usize>().unwrap())) {
            _ if content.frozen.contains(key) => refusal(403, "InvalidObjectState"),
            None => success(&object[..]),
            Some((_, last)) if last >= size && self.profile.ignores_long_ranges => success(&object[..]),
            Some((first, _)) if first >= size => refusal(416, "InvalidRange"),
            Some((first, last)) => {
                let last = last.min(size - 1);
                let headers = format!("Content-Range: bytes {first}-{last}/{size}\r\n");
                Answer { status: 206, headers, body: object[first..=last].to_vec() }
            }
        }
    }

    /// Lists the objects and folders directly below a prefix.
    fn list(&self, prefix: &str) -> String {
        let item = |(key, object): (&String, &Vec<u8>)| {
            Some(match key.strip_prefix(prefix)?.split_once('/') {
                Some((folder, _)) => {
                    format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
                }
                None => format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
                    object.len()
                ),
            })
        };
        let items: BTreeSet<_> = self.content().objects.iter().filter_map(item).collect();
        format!("<ListBucketResult>{}</ListBucketResult>", items.into_iter().collect::<String>())
    }
}
