//! The handle through which the scheduler registers tasks and scenarios inject DNS faults.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hickory_server::proto::rr::Name;
use tokio::time::Instant;

use super::RegistryError;
use super::behaviour::{Behaviour, Counts};
use super::zone::{Question, Reply, Zone};

/// The registrations of one service. Clones share their state. Changes apply immediately, but [`Behaviour`] determines
/// when clients see them.
#[derive(Clone)]
pub struct Registry {
    zone: Arc<Mutex<Zone>>,
    service: Name,
    port: u16,
    begun: Instant,
}

impl Registry {
    /// Creates a registry for the service with this absolute DNS name. `port` is written into SRV records; `seed`
    /// determines the random sample when there are more than 8 tasks.
    ///
    /// # Errors
    /// When `service` is not a valid DNS name.
    pub fn new(service: &str, port: u16, seed: u64) -> Result<Self, RegistryError> {
        let refuse = |why: String| RegistryError::Service {
            name: service.to_owned(),
            why,
        };
        let mut name = Name::from_ascii(service).map_err(|error| refuse(error.to_string()))?;
        name.set_fqdn(true);
        if name.is_root() {
            return Err(refuse("it is empty".into()));
        }
        let name = name.to_lowercase();
        Ok(Self {
            zone: Arc::new(Mutex::new(Zone::new(name.to_string(), seed))),
            service: name,
            port,
            begun: Instant::now(),
        })
    }

    /// Registers a task, or updates its address if it is already registered.
    ///
    /// # Errors
    /// When the task id is not a valid DNS label.
    pub fn register(&self, task: &str, address: IpAddr) -> Result<(), RegistryError> {
        let label = (1..=63).contains(&task.len())
            && task.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        if !label {
            return Err(RegistryError::Task {
                task: task.to_owned(),
            });
        }
        self.zone().register(task, address, self.now());
        Ok(())
    }

    /// Deregisters a task. Returns false if it was not registered.
    pub fn deregister(&self, task: &str) -> bool {
        self.zone().deregister(task, self.now())
    }

    /// The current registrations by task id, regardless of what clients see.
    pub fn registered(&self) -> BTreeMap<String, IpAddr> {
        self.zone().registered()
    }

    /// Changes the behavior of all existing and future DNS views (resolvers). The closure runs once per view and must
    /// not call this registry.
    pub fn change(&self, mut change: impl FnMut(&mut Behaviour)) {
        self.zone().change(self.now(), &mut change);
    }

    /// Changes the behavior of one DNS view (resolver), even if it has no server yet.
    pub fn change_view(&self, view: &str, mut change: impl FnMut(&mut Behaviour)) {
        self.zone().change_view(view, self.now(), &mut change);
    }

    /// The current behavior of the named DNS view (resolver).
    pub fn behaviour(&self, view: &str) -> Behaviour {
        self.zone().behaviour(view).clone()
    }

    /// Clears all cached answers.
    pub fn clear_caches(&self) {
        self.zone().clear_caches();
    }

    /// DNS query and answer counts, summed over all resolvers.
    pub fn counts(&self) -> Counts {
        self.zone().counts(None)
    }

    /// Query and answer counts of one DNS view (resolver).
    pub fn view_counts(&self, view: &str) -> Counts {
        self.zone().counts(Some(view))
    }

    pub(super) fn answer(&self, view: &str, question: Question) -> (Reply, Behaviour) {
        let mut zone = self.zone();
        let reply = zone.answer(view, question, self.now());
        let behaviour = zone.behaviour(view).clone();
        (reply, behaviour)
    }

    pub(super) fn service(&self) -> &Name {
        &self.service
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    fn zone(&self) -> MutexGuard<'_, Zone> {
        self.zone.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
