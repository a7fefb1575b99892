//! Serves `grpc.health.v1`, which needs no login. A port serves while any of its brokers does.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use raftmq_grpc::framing::{self, Response, RpcCode, RpcStatus};
use raftmq_grpc::{Connection, ProtoMessage};

use crate::group::group_context::GroupContext;
use crate::limits::MEMBER_CHECK_INTERVAL;

const PATH_PREFIX: &str = "/grpc.health.v1.Health/";
/// The empty name stands for the whole server.
const SERVICES: [&str; 2] = ["", "apache.rocketmq.v2.MessagingService"];
pub(super) const HEALTH_REQUEST_BYTES_MAX: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HealthMethod {
    Check,
    Watch,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ServingStatus {
    Serving = 1,
    NotServing = 2,
    ServiceUnknown = 3,
}

impl HealthMethod {
    pub(super) fn from_path(path: &str) -> Option<Self> {
        match path.strip_prefix(PATH_PREFIX)? {
            "Check" => Some(Self::Check),
            "Watch" => Some(Self::Watch),
            _ => None,
        }
    }

    /// Request and response have only field 1, so protobuf's wrappers of a string and a number encode them.
    /// A watch lasts until `end`.
    pub(super) fn respond(
        self,
        request: Bytes,
        brokers: impl Fn() -> Vec<Arc<GroupContext>> + Send + 'static,
        end: impl Future<Output = ()> + Send + 'static,
    ) -> Result<Response, RpcStatus> {
        let service =
            String::decode(request).map_err(|error| RpcStatus::invalid_argument(error.to_string()))?;
        let is_known = SERVICES.contains(&service.as_str());
        let status = move || match is_known {
            false => ServingStatus::ServiceUnknown,
            true if brokers().iter().any(|broker| broker.is_serving()) => ServingStatus::Serving,
            true => ServingStatus::NotServing,
        };
        let changes = stream::unfold((status, None), |(status, last)| async move {
            let mut present = status();
            while Some(present) == last {
                tokio::time::sleep(MEMBER_CHECK_INTERVAL).await;
                present = status();
            }
            Some((present, (status, Some(present))))
        });
        match self {
            Self::Check if !is_known => {
                Err(RpcStatus::not_found("there is no such service: leave the service name empty"))
            }
            Self::Check => Ok(framing::response(changes.take(1).map(encode))),
            Self::Watch => Ok(framing::response(
                changes.take_until(end).chain(stream::iter([ServingStatus::NotServing])).map(encode),
            )),
        }
    }
}

/// Asks another node whether it serves.
pub(super) async fn is_serving(connection: &Connection) -> bool {
    let ask = async {
        connection
            .open_path(&format!("{PATH_PREFIX}Check"), stream::iter([Bytes::new()]))
            .await?
            .message()
            .await
    };
    match ask.await {
        Ok(answer) => answer == encode(ServingStatus::Serving).ok(),
        Err(status) => status.code() == RpcCode::ResourceExhausted,
    }
}

fn encode(status: ServingStatus) -> Result<Bytes, RpcStatus> {
    Ok((status as u32).encode_to_vec().into())
}
