//! An application that writes through every task, and creates its collection whenever it finds none.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use futures::future::join_all;

use crate::direct::{Direct, Weight};
use crate::ecs::task::Task;
use crate::http::refusal;
use crate::timing;
use crate::verdict::Failure;
use crate::world::World;

/// The application's ids are above those that the scenario writes itself.
const FIRST_ID: u64 = 1_000_000;
const WEIGHT: Weight = Weight {
    dimensions: 4,
    payload: 0,
};

pub(crate) struct Application {
    direct: Direct,
    collection: String,
    sent: Cell<u64>,
    pub(crate) acknowledged: RefCell<BTreeSet<u64>>,
    /// How often it was told that its collection does not exist.
    pub(crate) misses: Cell<u64>,
}

impl Application {
    pub(crate) fn new(collection: &str) -> Result<Self, Failure> {
        Ok(Self {
            direct: Direct::new()?,
            collection: collection.to_owned(),
            sent: Cell::new(0),
            acknowledged: RefCell::default(),
            misses: Cell::new(0),
        })
    }

    /// Runs during `work`, and then until another write is acknowledged.
    pub(crate) async fn during<T>(
        &self,
        world: &World,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let is_over = Cell::new(false);
        let work = async {
            let result = work.await;
            let before = self.acknowledged.borrow().len();
            let more = || (self.acknowledged.borrow().len() > before).then_some(());
            let result = match result {
                Ok(value) => {
                    let written = world.aim("a later write", timing::REPAIRED, more);
                    written.await.map(|()| value)
                }
                failed => failed,
            };
            is_over.set(true);
            result
        };
        let writes = async {
            while !is_over.get() {
                let tasks = world.ecs.running();
                join_all(tasks.iter().map(|task| self.write(task))).await;
                tokio::time::sleep(timing::AIM).await;
            }
        };
        tokio::join!(work, writes).0
    }

    /// Only an acknowledgement and a 404 matter. Tasks also refuse connections and requests, as the scenario intends.
    pub(crate) async fn write(&self, task: &Task) {
        let id = FIRST_ID + self.sent.replace(self.sent.get() + 1);
        let (host, name) = (task.address.to_string(), &self.collection);
        match self.direct.write(&host, name, id, WEIGHT).await {
            Ok(()) => _ = self.acknowledged.borrow_mut().insert(id),
            Err(why) if refusal(&why) == Some(404) => {
                self.misses.set(self.misses.get() + 1);
                _ = self.direct.create(&host, name, WEIGHT, 1, 1).await;
            }
            Err(_) => {}
        }
    }
}
