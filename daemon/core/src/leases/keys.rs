//! Transactions on lock keys, by Consul's rules, and the holders of a key.

use super::{Access, Cause, Delay, Draft, Holder, LeaseResult, Leases, LockKey, Refusal, Shown};
use std::sync::Arc;
use tiebeam_proto::keys::{Operation, Verb};
use tiebeam_proto::limits::{LOCK_BYTES_MAX, SMALL_LOCK_VALUE_BYTES};
use tiebeam_proto::locks::{FREED, TAKEN, name_of};
use tiebeam_proto::record::{AuditRecord, FORMAT};

/// What a key counts beside its name and value.
const KEY_BYTES: usize = 128;
/// These two bound the work of one entry.
const SESSION_KEYS_MAX: usize = 1000;
const SCANNED_MAX: usize = 200_000;
const HOLDERS_NAMED_MAX: usize = 5;

fn size(name: &str, key: &LockKey) -> usize {
    KEY_BYTES + name.len() + key.bytes
}

impl Leases {
    /// Who holds this key, as a sentence.
    pub fn describe_holders(&self, name: &str) -> String {
        let holders = self.keys.get(name).into_iter().flat_map(|key| &key.holders);
        let sentences = holders.take(HOLDERS_NAMED_MAX).filter_map(|holder| {
            let (Holder { fence, since, .. }, session) =
                (holder, self.sessions.get(&holder.session)?);
            let host = Some(&session.terms.host).filter(|it| !it.is_empty());
            let (user, host, name) =
                (&session.user, host.unwrap_or(&session.address), name_of(name));
            Some(format!("{user} on {host} has held {name} since {since} (fence {fence})"))
        });
        Vec::from_iter(sentences).join(", and ")
    }

    pub(super) fn check_undelayed(&self, name: &str) -> Result<(), Refusal> {
        if self.pause.is_some() {
            return Err(Cause::Unmet.because("no lock is granted for two minutes after a restore"));
        }
        if self.delays.contains_key(name) {
            let why = format!("{} waits for the lock delay of its last holder", name_of(name));
            return Err(Cause::Unmet.because(why));
        }
        Ok(())
    }
}

impl Draft {
    pub(super) fn key(&self, name: &str) -> Option<LockKey> {
        self.leases.keys.get(name).map(|key| LockKey::clone(key))
    }

    pub(super) fn shown(&self, name: &str, has_value: bool) -> Shown {
        let key = self.leases.keys.get(name).cloned().unwrap_or_default();
        Shown { name: name.into(), key, has_value }
    }

    /// Stores or removes a key, without a check.
    pub(super) fn put(&mut self, name: &str, key: Option<LockKey>) {
        if let Some(old) = self.leases.keys.remove(name) {
            self.count(&old.user, |usage| usage.bytes -= size(name, &old));
        }
        if let Some(mut key) = key {
            key.modify_index = self.index;
            key.create_index = Some(key.create_index).filter(|it| *it > 0).unwrap_or(self.index);
            self.count(&key.user, |usage| usage.bytes += size(name, &key));
            self.leases.keys.insert(name.into(), Arc::new(key));
        }
    }

    pub(super) fn put_delay(&mut self, name: &str, delay: Option<Delay>) {
        if let Some(old) = self.leases.delays.remove(name) {
            self.count(&old.user, |usage| usage.bytes -= KEY_BYTES + name.len());
        }
        if let Some(delay) = delay {
            self.count(&delay.user, |usage| usage.bytes += KEY_BYTES + name.len());
            self.leases.delays.insert(name.into(), delay);
        }
    }

    /// Only growth is refused, so a full store still lets a holder release. Small values have a
    /// reserve, so that a large state of Terraform stops no election of a leader.
    pub(super) fn put_if_room(&mut self, name: &str, key: LockKey) -> Result<(), Refusal> {
        let grows = self.leases.keys.get(name).is_none_or(|old| old.bytes < key.bytes);
        let (user, is_small) = (key.user.clone(), key.bytes < SMALL_LOCK_VALUE_BYTES);
        self.put(name, Some(key));
        for (whose, usage, limit) in [
            ("your", self.usage_of(&user), LOCK_BYTES_MAX.0),
            ("all", self.leases.total, LOCK_BYTES_MAX.1),
        ] {
            if grows && usage.bytes > limit + if is_small { limit / 4 } else { 0 } {
                let why = format!("{whose} lock keys may have {} MiB: delete some", limit >> 20);
                return Err(Cause::Full.because(why));
            }
        }
        Ok(())
    }

    fn record(&mut self, name: &str, holder: &Holder, holders: usize, loss: Option<&str>) {
        let session = &self.leases.sessions[&holder.session];
        self.records.push(AuditRecord {
            audit: if loss.is_some() { FREED } else { TAKEN }.to_owned(),
            count: 1,
            fence: Some(holder.fence),
            format: FORMAT,
            holders: Some(holders),
            host: Some(session.terms.host.clone()).filter(|it| !it.is_empty()),
            object: Some(name.to_owned()),
            reason: loss.map(str::to_owned),
            source: Some(session.address.clone()),
            time: self.time,
            user: Some(session.user.to_string()),
            ..AuditRecord::default()
        });
    }

    pub(super) fn add_holder(&mut self, name: &str, key: &mut LockKey, id: &str) {
        let holder = Holder { session: id.into(), fence: self.index, since: self.time };
        self.record(name, &holder, key.holders.len() + 1, None);
        self.leases.edit_session(id, |session| drop(session.keys.insert(name.into())));
        key.holders.push(holder);
        key.lock_index += 1;
    }

    pub(super) fn remove_holder(&mut self, name: &str, key: &mut LockKey, id: &str, why: &str) {
        if let Some(at) = key.holders.iter().position(|it| *it.session == *id) {
            let holder = key.holders.remove(at);
            self.record(name, &holder, key.holders.len(), Some(why));
            self.leases.edit_session(id, |session| drop(session.keys.remove(name)));
        }
    }

    /// A native holder would not notice that its key has changed.
    fn check_not_native(&self, name: &str, cause: Cause) -> Result<(), Refusal> {
        if self.leases.keys.get(name).is_none_or(|key| key.slots == 0) {
            return Ok(());
        }
        let holders = self.leases.describe_holders(name);
        Err(cause.because(format!("{holders}: wait, or run `tiebeam lock break`")))
    }

    fn delete(&mut self, access: &Access<'_>, name: &str) -> Result<(), Refusal> {
        access.check_lock(name)?;
        self.check_not_native(name, Cause::Invalid)?;
        let Some(mut key) = self.key(name) else { return Ok(()) };
        if let Some(id) = key.holders.first().map(|it| it.session.clone()) {
            self.remove_holder(name, &mut key, &id, &format!("deleted by {}", access.user));
        }
        self.put(name, None);
        Ok(())
    }

    fn set(&mut self, access: &Access<'_>, operation: &Operation) -> Result<(), Refusal> {
        let Operation { verb, key: name, session: id, .. } = operation;
        let has_session = matches!(verb, Verb::Lock | Verb::Unlock);
        let mut key = self.key(name).unwrap_or_default();
        let is_holder = key.holders.iter().any(|it| *it.session == **id);
        if *verb == Verb::Unlock && !is_holder {
            return Err(Cause::Unmet.because(format!("this session does not hold {name:?}")));
        }
        match has_session.then(|| access.own_session(&self.leases, id)).transpose()? {
            Some(session) if session.is_native => {
                return Err(Cause::Invalid.because("this session belongs to `tiebeam lock`"));
            }
            Some(session) if !is_holder && session.keys.len() >= SESSION_KEYS_MAX => {
                let why = format!("a session holds at most {SESSION_KEYS_MAX} keys: make another");
                return Err(Cause::Full.because(why));
            }
            Some(session) if *verb == Verb::Lock => session.check_unbroken()?,
            _ => {}
        }
        self.check_not_native(name, if has_session { Cause::Unmet } else { Cause::Invalid })?;
        match verb {
            Verb::Lock if is_holder => {}
            Verb::Lock if !key.holders.is_empty() => {
                return Err(Cause::Unmet.because(self.leases.describe_holders(name)));
            }
            Verb::Lock => {
                self.leases.check_undelayed(name)?;
                self.add_holder(name, &mut key, id);
            }
            Verb::Unlock => self.remove_holder(name, &mut key, id, "released"),
            _ => key.lock_index = 0,
        }
        let Operation { value, bytes, flags, .. } = operation;
        let (value, user) = (value.as_str().into(), access.user.into());
        self.put_if_room(name, LockKey { value, bytes: *bytes, flags: *flags, user, ..key })
    }

    fn operate(&mut self, access: &Access<'_>, operation: &Operation) -> LeaseResult {
        let Operation { verb, key: name, session, .. } = operation;
        match verb {
            Verb::GetTree => {
                let keys = access.list(&self.leases, name)?.into_iter();
                return Ok(keys.map(|(name, _)| self.shown(name, true)).collect());
            }
            verb if verb.writes() => access.check_lock(name)?,
            _ => access.check_read(name)?,
        }
        let key = self.leases.keys.get(name.as_str());
        if let Some(why) = operation.unmet_condition(key.map_or(0, |it| it.modify_index)) {
            return Err(Cause::Unmet.because(why));
        }
        let is_held = || key.is_some_and(|it| it.holders.iter().any(|it| *it.session == **session));
        match verb {
            Verb::CheckSession if !is_held() => {
                return Err(Cause::Unmet.because(format!("this session does not hold {name:?}")));
            }
            Verb::CheckNotExists => return Ok(Vec::new()),
            Verb::Delete | Verb::DeleteCas => {
                return self.delete(access, name).map(|()| Vec::new());
            }
            Verb::DeleteTree => {
                let names = Vec::from_iter(self.leases.keys_below(name).map(|it| it.0.clone()));
                return names
                    .iter()
                    .try_for_each(|it| self.delete(access, it))
                    .map(|()| Vec::new());
            }
            verb if verb.sets() => self.set(access, operation)?,
            _ => {}
        }
        Ok(vec![self.shown(name, verb.shows_values())])
    }

    pub(super) fn transact(&mut self, access: &Access<'_>, all: &[Operation]) -> LeaseResult {
        let (mut results, mut bytes, mut scanned) = (Vec::new(), 0, 0);
        for (at, operation) in all.iter().enumerate() {
            if operation.verb == Verb::GetTree {
                scanned += self.leases.keys_below(&operation.key).count();
            }
            let keys = self.operate(access, operation).map_err(|it| Refusal { at, ..it })?;
            let shown = keys.iter().filter(|it| it.has_value);
            bytes += shown.map(|it| size(&it.name, &it.key)).sum::<usize>();
            if bytes > LOCK_BYTES_MAX.0 || scanned > SCANNED_MAX {
                return Err(Cause::Full.because("this reads too much at once: split it"));
            }
            results.extend(keys);
        }
        Ok(results)
    }
}
