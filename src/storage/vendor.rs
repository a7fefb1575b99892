//! Recognises the services of object storage by their host names, which also tell the region and sometimes the bucket.

/// The facts in the host name of a known service.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct VendorHost<'a> {
    /// The bucket, if the host name begins with one.
    pub(super) bucket: Option<&'a str>,
    /// The host name without the bucket.
    pub(super) service: &'a str,
    pub(super) region: Option<&'a str>,
    /// True if the service refuses addresses that have the bucket in their path.
    pub(super) needs_bucket_in_host: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Vendor {
    Amazon,
    Alibaba,
    Tencent,
    Cloudflare,
    Google,
}

const DOMAINS: [(&str, Vendor); 7] = [
    (".amazonaws.com", Vendor::Amazon),
    (".amazonaws.com.cn", Vendor::Amazon),
    (".aliyuncs.com", Vendor::Alibaba),
    (".myqcloud.com", Vendor::Tencent),
    (".tencentcos.cn", Vendor::Tencent),
    (".r2.cloudflarestorage.com", Vendor::Cloudflare),
    (".googleapis.com", Vendor::Google),
];

impl<'a> VendorHost<'a> {
    /// Returns `None` for other hosts, such as those of MinIO.
    pub(super) fn parse(host: &'a str) -> Option<Self> {
        let (front, vendor) =
            DOMAINS.iter().find_map(|(domain, vendor)| Some((host.strip_suffix(domain)?, *vendor)))?;
        let labels: Vec<_> = front.split('.').collect();
        let last = |names: &[&str]| labels.iter().rposition(|label| names.contains(label));
        // The name of the service begins at this label.
        let first = match vendor {
            // The host of a private endpoint begins with the word "bucket", and not with a bucket's name.
            Vendor::Amazon if labels.last() == Some(&"vpce") => 0,
            Vendor::Amazon => last(&["s3", "s3-fips"])?,
            Vendor::Alibaba => {
                let oss = labels.iter().rposition(|label| label.starts_with("oss-"))?;
                oss - usize::from(oss > 0 && labels[oss - 1] == "s3")
            }
            Vendor::Tencent => last(&["cos", "cos-internal"])?,
            Vendor::Cloudflare => 0,
            Vendor::Google => last(&["storage"])?,
        };
        let region = match vendor {
            Vendor::Amazon => labels[first..].iter().copied().rfind(|label| *label != "vpce"),
            Vendor::Alibaba => labels.last()?.strip_prefix("oss-").map(|id| id.trim_end_matches("-internal")),
            Vendor::Tencent => labels.last().copied(),
            Vendor::Cloudflare | Vendor::Google => Some("auto"),
        };
        let bucket_bytes: usize = labels[..first].iter().map(|label| label.len() + 1).sum();
        Some(Self {
            bucket: bucket_bytes.checked_sub(1).map(|end| &host[..end]),
            service: &host[bucket_bytes..],
            region: region.filter(|region| !["s3", "accelerate", "accelerate-overseas"].contains(region)),
            needs_bucket_in_host: matches!(vendor, Vendor::Alibaba | Vendor::Tencent),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_tell_the_bucket_and_the_region() {
        for (host, bucket, region) in [
            ("s3.amazonaws.com", None, None),
            ("a.b.s3.eu-central-1.amazonaws.com", Some("a.b"), Some("eu-central-1")),
            ("s3.s3.dualstack.cn-north-1.amazonaws.com.cn", Some("s3"), Some("cn-north-1")),
            ("bucket.vpce-1a2b.s3.us-west-2.vpce.amazonaws.com", None, Some("us-west-2")),
            ("oss-cn-hangzhou.aliyuncs.com", None, Some("cn-hangzhou")),
            ("oss-a.s3.oss-cn-beijing-internal.aliyuncs.com", Some("oss-a"), Some("cn-beijing")),
            ("mq-125.cos.ap-guangzhou.myqcloud.com", Some("mq-125"), Some("ap-guangzhou")),
            ("cos-internal.ap-shanghai.tencentcos.cn", None, Some("ap-shanghai")),
            ("0123.eu.r2.cloudflarestorage.com", None, Some("auto")),
            ("mq.storage.googleapis.com", Some("mq"), Some("auto")),
        ] {
            let found = VendorHost::parse(host).unwrap();
            assert_eq!((found.bucket, found.region), (bucket, region), "{host}");
            assert_eq!(bucket.map_or(String::new(), |name| format!("{name}.")) + found.service, host);
        }
        for host in ["minio.example.com", "127.0.0.1", "ec2-1-2-3-4.compute-1.amazonaws.com", ""] {
            assert_eq!(VendorHost::parse(host), None, "{host}");
        }
    }
}
