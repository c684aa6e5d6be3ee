//! The state machine: registers in memory, and their last snapshot in a file.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::{fs, io};

use openraft::storage::RaftStateMachine;
use openraft::{EmptyNode, Entry, EntryPayload, LogId, RaftSnapshotBuilder, Snapshot, SnapshotMeta};
use openraft::{StorageIOError, StoredMembership};
use serde::{Deserialize, Serialize};

use crate::{files, Stored, Types};

/// A change of one register. Its result is whether the value was written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    Set { key: String, value: String },
    CompareAndSet { key: String, old: Option<String>, value: String },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Registers {
    pub meta: SnapshotMeta<u64, EmptyNode>,
    pub values: BTreeMap<String, String>,
}

impl Registers {
    fn execute(&mut self, command: Command) -> bool {
        match command {
            Command::CompareAndSet { key, old, .. } if self.values.get(&key) != old.as_ref() => false,
            Command::Set { key, value } | Command::CompareAndSet { key, value, .. } => {
                self.values.insert(key, value);
                true
            }
        }
    }

    pub fn digest(&self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        std::hash::Hash::hash(&self.values, &mut hasher);
        hasher.finalize()
    }

    pub fn into_snapshot(self) -> Snapshot<Types> {
        Snapshot { meta: self.meta.clone(), snapshot: Box::new(self) }
    }
}

#[derive(Clone)]
pub struct Machine {
    path: PathBuf,
    pub registers: Arc<Mutex<Registers>>,
}

impl Machine {
    pub fn open(path: PathBuf) -> io::Result<Self> {
        let machine = Self { path, registers: Arc::default() };
        *machine.registers.lock().unwrap() = machine.stored()?.unwrap_or_default();
        Ok(machine)
    }

    pub fn get(&self, key: &str) -> Option<String> {
        self.registers.lock().unwrap().values.get(key).cloned()
    }

    fn stored(&self) -> io::Result<Option<Registers>> {
        if !self.path.try_exists()? {
            return Ok(None);
        }
        files::decode(&fs::read(&self.path)?).map(Some).ok_or_else(|| io::Error::other("the snapshot is corrupt"))
    }

    fn store(&self, registers: &Registers) -> Stored<()> {
        let replaced = files::replace(&self.path, &files::encode(registers));
        Ok(replaced.map_err(|error| StorageIOError::write_snapshot(None, &error))?)
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        let mut registers = self.registers.lock().unwrap();
        registers.meta.snapshot_id = registers.meta.last_log_id.unwrap_or_default().to_string();
        self.store(&registers)?;
        Ok(registers.clone().into_snapshot())
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Stored<(Option<LogId<u64>>, StoredMembership<u64, EmptyNode>)> {
        let meta = self.registers.lock().unwrap().meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<I>(&mut self, entries: I) -> Stored<Vec<bool>>
    where
        I: IntoIterator<Item = Entry<Types>> + Send,
    {
        let mut registers = self.registers.lock().unwrap();
        let apply = |entry: Entry<Types>| {
            registers.meta.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => false,
                EntryPayload::Normal(command) => registers.execute(command),
                EntryPayload::Membership(members) => {
                    registers.meta.last_membership = StoredMembership::new(Some(entry.log_id), members);
                    false
                }
            }
        };
        Ok(entries.into_iter().map(apply).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<Registers>> {
        Ok(Box::default())
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta<u64, EmptyNode>, snapshot: Box<Registers>) -> Stored<()> {
        let mut registers = self.registers.lock().unwrap();
        self.store(&snapshot)?;
        *registers = *snapshot;
        eprintln!("installed a snapshot");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        let stored = self.stored().map_err(|error| StorageIOError::read_snapshot(None, &error))?;
        Ok(stored.map(Registers::into_snapshot))
    }
}
