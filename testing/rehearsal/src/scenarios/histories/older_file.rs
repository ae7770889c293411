//! A snapshot that is uploaded after later writes, so that a recovery shows which of the two states it has.

use tokio_util::task::AbortOnDropHandle;

use crate::direct::Direct;
use crate::histories::application::Application;
use crate::histories::model::Model;
use crate::lock;
use crate::scenarios::prelude::*;

pub(super) struct OlderFile {
    collection: String,
    file: Vec<u8>,
    /// The state in which it was taken.
    model: Model,
}

impl OlderFile {
    /// The state must be certain. Returns `None` unless the collection exists and has a shard.
    pub(super) async fn take(
        application: &Application<'_>,
        collection: &str,
    ) -> Result<Option<Self>, Failure> {
        let model = lock(&application.history).model().clone();
        if !model.points.keys().any(|it| it.collection == collection) {
            return Ok(None);
        }
        let host = application.world.leader()?.address.to_string();
        Ok(Some(Self {
            collection: collection.to_owned(),
            file: Direct::new()?.snapshot(&host, collection).await?,
            model,
        }))
    }

    /// The state after the upload, unless the collection's schema has changed since the snapshot.
    pub(super) fn applied_to(&self, present: &Model) -> Option<Model> {
        let name = &self.collection;
        if present.schema.collections.get(name) != self.model.schema.collections.get(name) {
            return None;
        }
        let (mut after, mut older) = (present.clone(), self.model.points.clone());
        older.retain(|target, _| target.collection == *name);
        after.points.extend(older);
        Some(after)
    }

    /// Starts the upload, which goes on until the result is dropped.
    pub(super) fn upload(
        self,
        world: &World,
    ) -> Result<AbortOnDropHandle<anyhow::Result<()>>, Failure> {
        let (task, direct) = (world.any(&world.ecs.running())?, Direct::new()?);
        world.step(format!("Uploading an older {}", self.collection));
        let upload = async move {
            let path = format!("/collections/{}", self.collection);
            let host = task.address.to_string();
            direct.upload(&host, &path, "", &self.file).await
        };
        Ok(AbortOnDropHandle::new(tokio::spawn(upload)))
    }
}
