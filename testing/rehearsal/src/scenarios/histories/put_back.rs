//! Puts the points of an earlier state back into a collection, in the cluster and in the model.

use planner::records::backup::ids::BackupId;

use crate::histories::application::Application;
use crate::histories::model::Model;
use crate::lock;
use crate::scenarios::prelude::*;
use crate::scenarios::rescue::command;
use crate::world::backups;

const COUNTED: &str = "a restore says how many points it has put back";

pub(super) struct BackedUp {
    backup: BackupId,
    model: Model,
}

impl BackedUp {
    /// The state must be certain.
    pub(super) async fn now(application: &Application<'_>) -> Result<Self, Failure> {
        let model = lock(&application.history).model().clone();
        let backup = backups::made(application.world).await?.id;
        Ok(Self { backup, model })
    }

    /// Returns the number of points that have come back.
    pub(super) async fn put_back(
        self,
        application: &Application<'_>,
        name: &str,
    ) -> Result<usize, Failure> {
        let present = lock(&application.history).model().clone();
        let Some((after, count)) = self.added_to(present, name) else {
            return Ok(0);
        };
        let (world, backup) = (application.world, self.backup.to_string());
        world.step(format!("Putting {count} points back into {name}"));
        let arguments = [
            "restore",
            "--collection",
            name,
            "--backup",
            &backup,
            "--put-back",
            "--wait",
        ];
        let said = command(&*world.leader()?, &arguments).await?;
        let result = match count {
            0 => "No point was missing".to_owned(),
            count => format!("Put {count} missing point"),
        };
        if !said.contains(&result) {
            return Err(Failure::new(
                COUNTED,
                format!("expected `{result}`: {said}"),
            ));
        }
        application.settle(after);
        Ok(count)
    }

    /// `None` if the earlier points do not fit into what the name means now.
    fn added_to(&self, mut model: Model, name: &str) -> Option<(Model, usize)> {
        let earlier = self.model.schema.collections.get(name)?;
        let live = model.schema.collections.get_mut(name)?;
        let is_same = |(name, config)| live.vectors.get(name).is_none_or(|it| it == config);
        let is_sharded_alike =
            earlier.shards.contains_key(&None) == live.shards.contains_key(&None);
        if !(is_sharded_alike && earlier.vectors.iter().all(is_same)) {
            return None;
        }
        let mut count = 0;
        for (target, points) in (self.model.points.iter()).filter(|it| it.0.collection == name) {
            for (id, point) in points {
                let shards = *earlier.shards.get(&target.key)?;
                live.shards.entry(target.key.clone()).or_insert(shards);
                let present = model.points.entry(target.clone()).or_default();
                present.entry(*id).or_insert_with(|| {
                    count += 1;
                    let mut point = point.clone();
                    point.vectors.retain(|it, _| live.vectors.contains_key(it));
                    point
                });
            }
        }
        Some((model, count))
    }
}
