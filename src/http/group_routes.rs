//! The routes that depend on the members of a node. They are built again whenever the node gains or loses a member.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use parking_lot::Mutex;
use tower::ServiceExt;

use crate::node::member::Member;
use crate::node::member_set::MemberSet;

/// Returns a router that passes every request to the routes that `build` makes for the node's present members. These
/// routes have to include their guards, because the returned router matches no path itself.
pub(super) fn following(
    members: Arc<MemberSet>,
    build: impl Fn(&Arc<Member>, &[Arc<Member>]) -> Router + Send + Sync + 'static,
) -> Router {
    let placed = members.placed();
    let built = Mutex::new((build(&members.first(), &placed), placed));
    let current = Arc::new(move || {
        let placed = members.placed();
        let mut built = built.lock();
        if !Arc::ptr_eq(&built.1, &placed) {
            *built = (build(&members.first(), &placed), placed);
        }
        built.0.clone()
    });
    Router::new().fallback(move |request: Request| current().oneshot(request))
}
