//! Promotes a tenant as Qdrant's documentation describes: creates a Partial shard key, replicates the tenant's points to
//! it under writes, and deletes them from the shared key. The cluster must be healthy throughout.

use reqwest::Method;
use serde_json::json;

use super::application::Application;
use super::check::unserved;
use super::model::request::{Edit, Keys, Promotion, Request, Selector, Write};
use super::step::Via;
use super::wire::{client, rest};
use crate::verdict::Failure;

pub(super) async fn run(
    application: &Application<'_>,
    name: &str,
    promotion: &Promotion,
    via: &Via,
) -> Result<(), Failure> {
    let Promotion {
        from,
        to,
        tenant,
        during,
    } = promotion;
    let write = async |keys: Keys, write: Write| {
        let request = Request::write(name, Some(keys), true, write);
        application
            .deliver(&request, via)
            .await?
            .1
            .map_err(unserved)
    };
    application.settled_layout().await?;
    let task = application.world.leader()?;
    let key = json!({
        "shard_key": to, "shards_number": 1, "replication_factor": 1, "initial_state": "Partial",
    });
    let copy = json!({"replicate_points": {
        "filter": rest::filter(tenant), "from_shard_key": from, "to_shard_key": to,
    }});
    for (method, path, body) in [
        (Method::PUT, "shards", key),
        (Method::POST, "cluster", copy),
    ] {
        let request =
            (application.client).request(&task, method, &format!("/collections/{name}/{path}"));
        client::result(request.json(&body))
            .await
            .map_err(unserved)?;
    }
    for one in during {
        let (target, fallback) = (to.clone(), from.clone());
        write(Keys::WithFallback { target, fallback }, one.clone()).await?;
    }
    application.settled_layout().await?;
    let moved = Write::Edit(Selector::Filter(tenant.clone()), Edit::Delete);
    write(Keys::One(from.clone()), moved).await
}
