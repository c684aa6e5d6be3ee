//! The Raft log, the vote and the commit index, in one file of checksummed lines. Each line is synced at once.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{Entry, LogId, LogState, RaftLogReader, StorageIOError, Vote};
use serde::{Deserialize, Serialize};

use crate::{files, Stored, Types};

#[derive(Serialize, Deserialize)]
enum Record {
    Vote(Vote<u64>),
    Append(Vec<Entry<Types>>),
    Commit(Option<LogId<u64>>),
    TruncateFrom(u64),
    Purge(LogId<u64>),
}

#[derive(Default)]
struct Contents {
    vote: Option<Vote<u64>>,
    committed: Option<LogId<u64>>,
    purged: Option<LogId<u64>>,
    entries: BTreeMap<u64, Entry<Types>>,
}

impl Contents {
    fn apply(&mut self, record: Record) {
        match record {
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Append(entries) => self.entries.extend(entries.into_iter().map(|e| (e.log_id.index, e))),
            Record::Commit(last) => self.committed = last,
            Record::TruncateFrom(index) => self.entries.retain(|&other, _| other < index),
            Record::Purge(last) => {
                self.entries.retain(|&index, _| index > last.index);
                self.purged = Some(last);
            }
        }
    }

    /// Replaces the file by one that holds only these contents, and opens it for appending.
    fn rewrite(&self, path: &Path) -> io::Result<File> {
        let entries = Record::Append(self.entries.values().cloned().collect());
        let commit = Record::Commit(self.committed);
        let records = [self.vote.map(Record::Vote), self.purged.map(Record::Purge), Some(entries), Some(commit)];
        files::replace(path, &records.iter().flatten().flat_map(files::encode).collect::<Vec<_>>())?;
        File::options().append(true).open(path)
    }
}

#[derive(Clone)]
pub struct Log {
    path: PathBuf,
    saves_committed: bool,
    state: Arc<Mutex<(Contents, File)>>,
}

impl Log {
    pub fn open(path: PathBuf, saves_committed: bool) -> io::Result<Self> {
        let bytes = if path.try_exists()? { fs::read(&path)? } else { Vec::new() };
        let mut lines = bytes.split_inclusive(|&byte| byte == b'\n');
        let mut contents = Contents::default();
        lines.by_ref().map_while(files::decode).for_each(|record| contents.apply(record));
        // A crash can tear only the last record.
        if lines.any(|line| files::decode::<Record>(line).is_some()) {
            return Err(io::Error::other("the log is corrupt"));
        }
        let file = contents.rewrite(&path)?;
        Ok(Self { path, saves_committed, state: Arc::new(Mutex::new((contents, file))) })
    }

    /// Returns the term of the stored vote.
    pub fn term(&self) -> u64 {
        self.state.lock().unwrap().0.vote.map_or(0, |vote| vote.leader_id.term)
    }

    fn write(&self, record: Record) -> Stored<()> {
        let (contents, file) = &mut *self.state.lock().unwrap();
        let written = file.write_all(&files::encode(&record)).and_then(|()| file.sync_data());
        written.map_err(|error| StorageIOError::write_logs(&error))?;
        contents.apply(record);
        Ok(())
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> Stored<Vec<Entry<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        Ok(self.state.lock().unwrap().0.entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Stored<LogState<Types>> {
        let (contents, _) = &*self.state.lock().unwrap();
        let last = contents.entries.values().next_back().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: contents.purged, last_log_id: last.or(contents.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Stored<()> {
        self.write(Record::Vote(*vote))
    }

    async fn read_vote(&mut self) -> Stored<Option<Vote<u64>>> {
        Ok(self.state.lock().unwrap().0.vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Stored<()> {
        if self.saves_committed {
            self.write(Record::Commit(committed))?;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Stored<Option<LogId<u64>>> {
        Ok(self.state.lock().unwrap().0.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Types>) -> Stored<()>
    where
        I: IntoIterator<Item = Entry<Types>> + Send,
    {
        self.write(Record::Append(entries.into_iter().collect()))?;
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, first: LogId<u64>) -> Stored<()> {
        self.write(Record::TruncateFrom(first.index))
    }

    async fn purge(&mut self, last: LogId<u64>) -> Stored<()> {
        let (contents, file) = &mut *self.state.lock().unwrap();
        contents.apply(Record::Purge(last));
        *file = contents.rewrite(&self.path).map_err(|error| StorageIOError::write_logs(&error))?;
        Ok(())
    }
}
