//! The paths that `/api/v1` has replaced. Programs that were written against
//! earlier releases use them, so their output stays as it is, and they get nothing new.
//! The commands of those releases are in `cli::released`.
//!
//! | module | content |
//! |---|---|
//! | `queries` | the paths that show one member's tables |
//! | `changes` | the paths that run an operation on one member, if it leads |

mod changes;
mod queries;

use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::middleware::from_fn;
use axum::routing::{get, post};
use axum::{Extension, Router};
use raftmq_service::Admin;
use raftmq_world::World;

use crate::http::paths::for_each_group;
use crate::node::member::Member;

/// Limits the body of an import, which is a file's text in JSON.
const IMPORT_BYTES_MAX: usize = 16 << 20;

pub(crate) fn routes(members: &[Arc<Member>], admin: Arc<Admin>, world: &World) -> Router {
    let users = get(queries::users).post(changes::import_users);
    let routes = Router::new()
        .route("/members", get(queries::members))
        .route("/members/{node}", post(changes::set_member))
        .route("/leader", post(changes::transfer_leadership))
        .route("/upgrade", post(changes::finish_upgrade))
        .route("/topics", get(queries::topics))
        .route("/groups", get(queries::groups))
        .route("/groups/{name}", get(queries::group))
        .route("/delay", get(queries::delay))
        .route("/transactions", get(queries::transactions))
        .route("/transactions/{queue_offset}", post(changes::end_transaction))
        .route("/retention", get(queries::retention))
        .route("/stats", get(queries::stats))
        .route("/settings", get(queries::settings).post(changes::change_setting))
        .route("/users", users.layer(DefaultBodyLimit::max(IMPORT_BYTES_MAX)))
        .route("/users/{name}", post(changes::put_user).delete(changes::delete_user))
        .route_layer((
            Extension(admin),
            Extension(world.threads.clone()),
            from_fn(changes::refuse_web_pages),
        ));
    for_each_group(&routes, members.iter().map(|member| (member.name(), member.clone())))
}
