//! A task that is cut off while the others go on, so that a recovery shows whether its older state wins.

use anyhow::ensure;

use crate::histories::application::Application;
use crate::histories::check::layout::Layout;
use crate::histories::step::Via;
use crate::histories::wire::client::serving;
use crate::scenarios::prelude::*;
use crate::world::absence::{Absence, Away};

/// With fewer tasks, the others have no quorum.
const FEWEST_TASKS: usize = 3;

pub(super) struct Partition {
    task: Arc<Task>,
    absence: Absence,
}

impl Partition {
    /// Cuts a task off from the others and the store, and waits until no write needs it. No task is launched until
    /// [`Self::heal`].
    pub(super) async fn begin(
        application: &Application<'_>,
        node: usize,
    ) -> Result<Option<Self>, Failure> {
        let world = application.world;
        let mut peers = world.tasks_by_peer().into_iter().cycle().skip(node);
        let (Some((peer, task)), Some((_, other)), FEWEST_TASKS..) =
            (peers.next(), peers.next(), world.size())
        else {
            return Ok(None);
        };
        world.ecs.shut_all_zones();
        let absence =
            world.send_away_unlisted(std::slice::from_ref(&task), Away::CutOffFromStore)?;
        let is_left_out = async || {
            let layout = Layout::read(&application.client, &other, &|_| true).await?;
            let collections = layout.collections.values();
            let mut shards = collections.flat_map(|it| it.shards.values());
            ensure!(
                !shards.any(|replicas| replicas.get(&peer).is_some_and(|it| it.active())),
                "{} has an Active replica",
                task.name()
            );
            Ok(())
        };
        world.eventually("the others go on", is_left_out).await?;
        Ok(Some(Self { task, absence }))
    }

    /// The same way for a request, but to one of the other tasks.
    pub(super) fn avoid(&self, world: &World, via: &Via) -> Via {
        let mut nodes = serving(world).into_iter().cycle().skip(via.node);
        let is_cut_off = nodes.next().is_some_and(|it| it.number == self.task.number);
        Via {
            node: via.node + usize::from(is_cut_off),
            ..via.clone()
        }
    }

    pub(super) fn others(&self, world: &World) -> Vec<Arc<Task>> {
        let mut tasks = world.ecs.running();
        tasks.retain(|it| it.number != self.task.number);
        tasks
    }

    pub(super) fn heal(self, world: &World) {
        world.bring_back(self.absence);
        world.ecs.open_all_zones();
    }
}
