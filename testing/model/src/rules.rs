//! The rules that the model can break on purpose. A rule that can be broken unnoticed proves
//! nothing.

macro_rules! rules {
    ($($rule:ident, $mutant:literal, in $world:literal, $kept:literal, $broken:literal;)*) => {
        /// A rule of the protocol.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[expect(missing_docs, reason = "`Rule::words` describes them")]
        pub enum Rule { $($rule),* }

        impl Rule {
            /// All rules.
            pub const ALL: &[Self] = &[$(Self::$rule),*];

            const fn row(self) -> [&'static str; 4] {
                match self { $(Self::$rule => [$mutant, $world, $kept, $broken]),* }
            }
        }
    };
}

// The rule, the name of the mutant that breaks it, the smallest world in which the checker notices,
// the rule in words, and what the mutant does instead.
rules! {
    BoundsStartBeforeSending, "bound-from-the-answer", in "one-tries",
        "a lease counts from before the request is sent", "it counts from when the answer arrives";
    DriftIsTakenOff, "no-drift", in "one-fast",
        "a client trusts a lease for its expiry less the drift", "it trusts the whole expiry, although nodes' clocks run fast";
    AMajorityOfEndsStands, "largest-end", in "three-extends",
        "valid_until is the M-th largest lease end", "it is the largest";
    LossIsFinal, "revival", in "one-extends",
        "extending cannot revive a lost lock", "a client extends a lost lock and accepts the answers";
    FailuresAreUndone, "no-undo", in "one-tries",
        "a client releases the leases of a failed attempt", "it leaves them";
    TokensAreFresh, "one-token", in "one-tries",
        "each attempt has a new token", "all attempts of a client have the same token";
    ReleasingChecksTheOwner, "release-anybodys", in "one-tries",
        "a release ends only the lease of its own token", "it ends any lease";
    RestartsAreGuarded, "no-restart-guard", in "three-wipes",
        "the votes of a restarted node do not count", "they count";
    QuarantinesLast, "trusted-again-at-once", in "three-wipes",
        "they do not count until the uptime exceeds the expiry plus drift", "only the attempt that saw the restart ignores them";
    QuarantinesCountAttempts, "trusted-by-earlier-attempts", in "three-wrong-clocks",
        "nor for requests that were sent before that", "only the time of the answer matters";
    GrantsCountFromTheirRound, "grant-from-when-heard", in "one-waits",
        "a pushed grant counts from before its request was sent", "it counts from when the push arrives";
    StaleRoundsAreOver, "stale-rounds", in "one-waits",
        "a pushed grant of a stale round counts for nothing", "it counts as one of the newest round";
    YieldedLeasesCountForNothing, "yielded-leases-count", in "three-yields",
        "a lease counts for nothing from before its yield is sent", "it counts until the answer arrives";
    LostYieldsSpoil, "lost-yields-forgotten", in "three-yields",
        "a client replaces a token whose yield was lost", "it treats a lost yield as one that was never sent";
    UnwantedGrantsArePassedOn, "unwanted-grants-kept", in "one-waits",
        "a client releases a pushed grant that it does not want", "it ignores the push";
    DeletesLookForWaiters, "blind-delete", in "one-deletes",
        "a client that deletes its lease then hands the lock to a waiter", "it does not look at the queue";
    ToldGrantsAreConfirmed, "told-grants-believed", in "one-forged",
        "if others may publish, a pushed grant counts once the node has confirmed it", "it counts at once";
    TheDeadAreSkipped, "the-dead-are-granted", in "one-crashes",
        "a node skips dead waiters", "it grants the lease to the first waiter, dead or alive";
    HandingOverCounts, "uncounted-hand-over", in "one-line",
        "a hand-over raises the counter", "only answers to requests do";
    FencesAreConfirmed, "unconfirmed-fence", in "three-fences",
        "a fence is a number that a majority has exactly", "it is the highest number of any node";
    FencesStandWithTheirLeases, "lapsed-fence", in "three-lapsed",
        "the counter of an expired lease is no vote for a fence", "it is a vote";
    ConfirmingChecksTheOwner, "confirmed-by-anybody", in "three-fences",
        "a node raises its counter for the holder only", "it does so for any client";
    CountersFollowTime, "plain-counters", in "three-wiped-fences",
        "counters follow the time", "they start at one and grow by one, whatever a client proposes";
    // A holder that regains a lease from a waiter.
    HoldersQueueFirst, "holder-queues-last", in "three-regains",
        "a holder that lacks a lease queues ahead of all waiters", "it queues behind them";
    HoldersIgnorePushes, "holder-passes-on", in "three-regains",
        "it ignores the push of that lease", "it releases the lease, because no waiter wants it";
    HoldersEntriesShortenNothing, "holder-shortens-lease", in "three-regains",
        "if that request arrives late, it leaves the holder's lease as it is", "it sets the lease to half an expiry";
    HoldersLeaveTheQueue, "holder-stays-queued", in "three-regains",
        "its release goes to that node too", "it forgets the queue entry";
    // What guards the clients of a single server by default.
    QuarantinesOutlastLeases, "short-pause", in "one-restarts",
        "a pause lasts as long as a lease", "it ends a tick earlier";
    QuarantinesCoverMaxExpiry, "max-expiry-ignored", in "one-restarts",
        "it lasts for max_expiry if that is set", "it lasts for the caller's own expiry";
    YoungServersAreQuarantined, "restart-unnoticed", in "one-restarts",
        "a young server grants nothing", "a new client trusts it";
    OnlyFirstServersAreSpared, "local-servers-are-spared", in "one-restarts",
        "a local server pauses if a living client has met another one there", "no local server pauses";
    PromotedServersAreQuarantined, "promotion-unnoticed", in "one-restarts",
        "a promoted server grants nothing for a while", "only its start counts";
    FormerPrimariesAreAwaited, "no-rival-time", in "one-restarts",
        "that pause is 12 s longer, for the former primary", "it lasts for one expiry";
    OtherRunIdsAreQuarantined, "run-id-unnoticed", in "one-restarts",
        "a client that reconnects to another run id waits too", "it believes only the uptime";
    // Holders put their locks back.
    HoldersPutBack, "no-put-back", in "put-back",
        "a holder puts its key back on a server that has forgotten it", "it waits for its renewal to fail";
    HoldersDialAgain, "no-redial", in "put-back",
        "a holder dials a broken connection again at once", "it finds a restart at its next renewal";
    HoldersDialPastReplicas, "dials-end-at-a-replica", in "put-back",
        "a holder that meets a replica goes on dialling", "an idle one stops there, and misses the promotion";
    FlushesAreAnnounced, "flush-unannounced", in "put-back",
        "the server announces a flush", "the holder finds it at its next renewal";
    StillHoldersIgnoreFlushes, "any-holder-after-a-flush", in "put-back",
        "a holder that does not renew ignores a flush", "it puts its key back then too";
    HeldBackCallersWriteNothing, "paused-callers-write", in "put-back",
        "a caller that the pause holds back writes no key", "it writes one that does not count";
    HeldBackWaitersProposeAgain, "stale-proposal", in "put-back",
        "a waiter that the pause holds back proposes the time of its next request", "it proposes the time of its arrival";
    WaitersHoldBack, "waiter-beats-holder", in "put-back",
        "a waiter holds back for a moment after a flush", "it asks at once";
    RenewalsNeedTheirEntry, "grant-without-an-entry", in "put-back",
        "a waiter's renewal gets no grant if its queue entry is gone", "it gets the free name";
    UnsentRequestsHoldBack, "grant-after-the-dial", in "put-back",
        "a request asks for no grant if a flush was found while it waited for its connection", "it is sent unchanged";
    PutBacksCheckTheCounter, "counter-ignored", in "put-back",
        "no key is put back if the fence counter shows another turn", "any free name is taken";
    ReleasesFollowPutBacks, "put-back-outlives-release", in "put-back",
        "a release is repeated if a put-back may have followed it", "it is sent once";
    // The ledger of a server that evicts keys.
    EvictedLeasesAreRestored, "no-restore", in "one-evicts",
        "each script first restores an evicted lease from the ledger", "it only writes the ledger";
    RenewalsMoveTheEntry, "entry-not-renewed", in "one-evicts",
        "a renewal moves the end of the ledger's entry", "the entry keeps its first end";
    HandoversAreCopied, "handover-not-copied", in "one-evicts",
        "a handover copies the new lease into the ledger", "it only removes the old entry";
    ReleasesRemoveTheEntry, "entry-outlives-release", in "one-evicts",
        "a release removes the ledger's entry", "it leaves the entry";
    OnlyKeepersAreCopied, "any-lease-copied", in "one-evicts",
        "a lease is copied only if its client keeps the ledger", "any lease is copied";
    // What guards against failovers.
    MarkersNameTheHistory, "run-id-only", in "failover-back",
        "a marker names its server's run id and replication id", "it names the run id only";
    ReplicasAreRefused, "replication-id-only", in "failover",
        "a client reads the marker of a primary only, and it names the run id",
        "it also accepts a replica, and the marker names the replication id only";
    MarkersAreReadAgain, "marker-at-connect", in "flush",
        "a client reads the marker again with each request for a lease", "it reads the marker only when it connects";
    MarkersAreReadAfterTheGrant, "marker-before-the-grant", in "flush",
        "it reads the marker after the grant", "it reads the marker before it sends the request";
    OneCeilingForAll, "longest-in-the-marker", in "failover",
        "a quarantine lasts for the ceiling of all expiries", "it lasts for the longest expiry that the marker has seen";
    CutOffPrimariesAreAwaited, "no-cut-off", in "failover",
        "and for as long as a cut-off primary grants leases", "it does not include that time";
    QuarantinesCountRequests, "time-of-the-check", in "failover-back",
        "a grant counts if the quarantine was over when the client sent its request",
        "it counts if the quarantine is over when the client reads the marker";
    ExtensionsAwaitCutOffPrimaries, "extensions-at-once", in "failover",
        "a client believes an extension once no cut-off primary grants leases", "it believes an extension at once";
    ExtensionsNeedALease, "ended-leases-extended", in "failover",
        "an extension counts only if the client's lease on that node has not ended", "it also revives an ended lease";
    PushesAreNotBelieved, "pushes-believed", in "flush",
        "a client that receives a pushed grant asks for the lease", "it believes the push";
    SurvivingConnectionsRunTheScript, "surviving-connections", in "failover-cluster",
        "if connections outlive a failover, a client runs the script with each request",
        "it compares the marker with the one that it knows";
    MarkersNameTheElection, "elected-again", in "failover-again",
        "a marker names the election that made its server the primary",
        "it does not, and a primary that was cut off is elected again";
    ResetsAreNoElections, "reset-is-a-failover", in "failover-reset",
        "a server whose counters were reset keeps its marker", "it counts as elected again";
    MarkersNameTheReset, "unnamed-reset", in "failover-reset",
        "a marker names the last reset", "it does not, and the next election brings the old count back";
    SentinelsAreAskedAgain, "asked-once", in "failover-planned",
        "a client asks the sentinels again while it works", "it asks them only when it connects";
    SentinelsCountByTheAnswer, "asked-before-the-request", in "failover-planned",
        "their word must be recent when the answer arrives", "it must be recent when the client sends the request";
    LeasesOutlastRivals, "rivals-ignored", in "takeover",
        "a holder believes an extension early if its lease outlasts all rivals", "it believes it with any lease";
    PredecessorsExtendToo, "predecessor-only-asked", in "takeover",
        "a former primary that takes writes extends the lease too", "it only shows the lease";
    PredecessorsWereUncontested, "contested-predecessor", in "takeover-twice",
        "a holder relies on a former primary that had no rival", "it relies on any";
    SuccessorsFollowDirectly, "any-successor", in "takeover-twice",
        "the new primary has its history from that one", "it may have it from another";
    NoPrimaryGoesUnseen, "unseen-primary", in "takeover-sentinels",
        "its stamp is less than an expiry after the last sight of that one", "a primary in between may have lasted for longer";
    DesertionsFollowTheTakeover, "deserted-before", in "takeover-silence",
        "a former primary's lack of replicas counts after the takeover", "it counts before, too";
    DesertionsMayEnd, "deserted-for-good", in "takeover-chart",
        "such a primary is a rival until the sentinels have sent its clients away", "it is none at once";
    QuarantinesHaveNotBegun, "any-marker-pauses", in "takeover-chart",
        "a new primary that refuses writes protects a holder until it is stamped", "it does so afterwards, too";
    QuarantinesNeedTheSentinels, "unnamed-pause", in "takeover-silence",
        "and only while the sentinels name it", "it does so while they are silent, too";
    PausesAreNoDesertions, "paused-is-deserted", in "takeover-paused",
        "a former primary under CLIENT PAUSE stays a rival", "it counts as one that refuses writes";
    OnlyHeldLeasesAreCarried, "any-lease-carried", in "takeover-forced",
        "a holder puts a lease back only if the former primary has it", "it puts any lease back";
    ArrivalsAreRecorded, "carried-for-ever", in "takeover-forced",
        "and only until the new primary has extended it", "it also does so after a forced release there";
    DisplacingEndsWithTheQuarantine, "late-displacement", in "failover",
        "a holder ends another lease only while no grant can count", "a delayed request does so later, too";
    AllReplicasAcknowledge, "one-of-two-replicas", in "replicas",
        "a grant that replicas acknowledge counts once all of them have it", "it counts once one of two has it";
    WaitsFollowAWrite, "wait-without-a-write", in "replicas",
        "a waiter writes something before it sends WAIT", "it sends WAIT alone, which looks at an older write";
    // A slot that moves.
    ImportersAreJudged, "importer-ignored", in "reshard-old",
        "a grant after ASK is judged by the importer's marker too", "only the owner's marker counts";
    ContestedPrimariesAreNotTrusted, "slot-seen-while-contested", in "reshard-new",
        "a client remembers who served a slot only if that primary had no rival", "it remembers any";
    TheSamePrimaryHasTheSameRun, "same-primary-any-run", in "reshard-new",
        "a primary that has kept a slot has the same run id", "the replication id is enough";
    SlotsComeFromAnotherMember, "arrival-unseen", in "reshard-new",
        "the client saw the slot come from another member", "any member that shows no promotion is trusted";
    NewOwnersRanBeforeTheMove, "restart-after-arrival", in "reshard-new",
        "the new owner's process ran before the slot came", "it may have loaded the slot from its disk";
    FormerOwnersGiveSlotsUp, "former-owners-unasked", in "reshard-new",
        "each former owner has redirected the client, or names the same owner", "the client does not ask them";
    NewOwnersWereNeverPromoted, "promoted-new-owner", in "reshard-old",
        "a slot's new owner shows no promotion", "it may be a promoted replica";
    NewOwnersHaveRunForLong, "restarted-new-owner", in "reshard-impostor",
        "its process has run for the cut-off time, or the sighted one has left", "its uptime is ignored";
    NewOwnersKeepTheirBacklog, "freed-backlog", in "reshard-old",
        "it keeps its backlog for the cut-off time", "freeing it may have hidden a promotion";
    ZerosProveNothingAlone, "unsynchronised-promotion", in "reshard-unsynced",
        "a member that has accepted CLUSTER FAILOVER counts as promoted", "zeros in master_replid2 are enough";
    OldMarkersNameThePrimary, "any-old-marker", in "reshard-old",
        "an old marker vouches only for the primary that it names", "it vouches for a successor too";
    OldMarkersOutlastRivals, "marker-of-any-age", in "reshard-unsynced",
        "it is as old as the cut-off time", "a younger one is enough";
    YoungOwnersNeedTheSightedProcess, "any-process-leaves", in "reshard-impostor",
        "a young owner counts once the sighted process has left", "any process at that address is believed";
    YoungOwnersAreConfirmed, "unconfirmed-young-owner", in "reshard-cut-off",
        "most other primaries name a young owner", "the sighted process is enough";
    EmptyMapsComeFromTheSightedProcess, "any-empty-map", in "reshard-reset",
        "an empty slot map counts only from the sighted process", "any process at that address is believed";
    AsksAreNoSightings, "sighted-after-ask", in "reshard-importer",
        "a reply after ASK is no sighting", "it counts as one of the slot's owner";
    // One primary whose replication id changes.
    SinglePrimariesAreTheSameProcess, "single-any-process", in "backlog",
        "outside a cluster, only the sighted process counts", "any process that shows no promotion does";
    SinglePrimariesShowNoPromotion, "single-promoted", in "backlog-uncounted",
        "its master_replid2 is all zeros", "its counts are enough, although a provider uses other commands";
    RolesAreUnchanged, "single-recounted", in "backlog",
        "its counts of REPLICAOF, SLAVEOF and FAILOVER are unchanged", "they are ignored";
    CountsWereNotReset, "single-reset", in "backlog",
        "they were not reset", "a reset hides a promotion";
    SinglePrimariesAreNamed, "single-unnamed", in "backlog-sentinels",
        "the sentinels still name it", "they are not asked";
    // Tries at the same moment.
    SplitVotesAreSettled, "split-is-taken", in "simultaneous-tries",
        "a try asks again if only later callers keep it from a majority", "it reports that the lock is taken";
    TriesKeepTheirAge, "age-of-the-newest-token", in "simultaneous-tries",
        "a try gives way only to tokens from before its first request", "it compares them with its newest token";
    // Several names at once.
    NamesAreSorted, "unsorted-names", in "several-names",
        "a caller waits for its names in their order", "it waits for them in the order in which it was given them";
    OnlyAPrefixIsKept, "later-names-kept", in "several-names",
        "a caller gives back the names after the first missing one before it waits", "it keeps all that it was granted";
    ConflictsKeepAPrefix, "from-scratch", in "several-names",
        "a caller keeps the names before the first missing one", "it gives back all names, and asks for all again";
    LostNamesAreTakenAgain, "lost-names-forgotten", in "several-names",
        "a caller that loses a name while it waits takes it again first", "it goes on with the later names";
    // A lock that stays closed after an early release.
    QueuesStayClosed, "open-queue", in "at-least",
        "a lock that its holder releases too early stays closed", "the next waiter gets it at once";
    LocksCloseForTheRest, "closed-for-an-expiry", in "at-least",
        "it stays closed for the rest of the shortest hold", "it stays closed for one more expiry";
    QuarantinesCoverClosedLocks, "quarantine-for-an-expiry", in "at-least",
        "a restarted node does not vote for as long as a lock may stay closed", "it does not vote for an expiry";
    // Readers.
    FirstReadersCount, "uncounted-readers", in "one-reads",
        "the first reader's grant raises the counter", "readers leave the counter as it is";
    ReadersCountByOne, "readers-without-a-step", in "one-reads",
        "it raises the counter by one at least", "it raises the counter to the proposal only";
    ReadersWaitForWriters, "readers-pass-writers", in "one-reads",
        "a reader does not join others while a writer waits", "it does, so a writer may wait for ever";
    TheLastReaderFrees, "the-first-reader-frees", in "one-reads",
        "a node frees the name when its last reader has released", "it frees the name when one of them has";
    // A semaphore.
    PermitsAreLocks, "counters", in "semaphore",
        "a permit is one slot on a majority of nodes", "each node counts, and admits as many callers as there are slots";
    CollectorsHaveTheDoor, "no-door", in "semaphore-both",
        "a caller waits for slots behind the door", "all wait at once, and give back the slot of which they have fewer leases";
    DoorsAreKept, "door-left-early", in "semaphore-both",
        "a caller keeps the door until it has its slots", "it leaves the door when it begins to wait for them";
    LostDoorsEndTheWait, "lost-door-ignored", in "semaphore-both",
        "a caller that loses the door gives its slots back", "it goes on with what it has";
    ReservationsAreNoPermits, "reservation-is-permit", in "semaphore-offers",
        "a caller acquires its reserved slot on a majority", "it works as soon as one node has reserved the slot";
    ReservationsAreSingle, "reservation-for-several", in "semaphore-offers-both",
        "only a caller of one permit gets a reservation", "a caller of several leaves the door with one, and waits for the others";
    // What keeps a job from running twice in a period.
    DenialsNeedAMajority, "one-node-denies", in "once",
        "a job runs if it is due on a majority", "it runs if it is due on one node";
    JobsAreDueWhenCallersCome, "due-when-the-lock-comes", in "once",
        "a job runs if it was due when the caller came", "it runs if it is due when the caller gets the lock";
    MarksCountFromTheStart, "age-from-the-record", in "once",
        "a mark counts from when its caller came", "it counts from when it is written";
    LaterMarksStay, "late-records-win", in "once",
        "a client leaves the mark of a later run", "it replaces that mark, too";
    ForgetfulNodesDenyNothing, "forgetful-nodes-deny", in "once-wiped",
        "a node that lost its data says only what it can remember", "it says that the job has not run";
    PresumptionsAwaitAllNodes, "presumed-at-once", in "once-wiped",
        "a client believes a node that presumes a job to be due once all nodes have answered", "it believes the node at once";
    OldMarksProveLittle, "restored-marks-trusted", in "at-most-once-restored",
        "an older mark does not prove that a job has not run since, if it must not run twice", "it does";
    MarksNeedAMajority, "mark-on-one-node", in "once",
        "a job is recorded once its mark is on a majority", "it is recorded once the mark is on one node";
    MarksFollowTheWork, "marked-before-the-work", in "once",
        "a client marks a job that has succeeded", "it marks the job before it starts";
    JobsStartWhileHeld, "late-start", in "at-most-once",
        "a job starts while its client holds the lock", "it may start after the lock was lost";
    // What keeps a scheduled time from running twice.
    RestartedNodesDoubt, "no-doubt", in "schedule",
        "a node that started after it could have taken a record is in doubt", "it says that the time has not run";
    DoubtCoversTheLead, "doubt-from-the-time", in "schedule",
        "it must have been up since a lead before the time", "it must have been up since the time";
    OlderRecordsRemoveNoDoubt, "older-record-trusted", in "schedule-short",
        "a restarted node with an older record is in doubt too", "it says that the time has not run";
    UptimeFollowsTheRecords, "uptime-before-the-records", in "schedule",
        "a client reads the uptime after the records", "it reads it before";
    NodesRefuseEarlyRecords, "early-records", in "schedule-three",
        "a node takes no record before the lead begins by its clock", "it takes any";
    CallersShareTheLead, "two-leads", in "schedule-short",
        "all callers of a time have the same lead", "one has a schedule with longer gaps";
    DoubtAwaitsAllNodes, "doubt-at-once", in "schedule-three-doubt",
        "a time runs in doubt only after all nodes have answered", "it runs after a majority has";
    LaterRunsCoverEarlierTimes, "equal-times-only", in "schedule-late-writes",
        "a record covers all earlier times", "it covers only its own";
    RecordsAlternate, "one-record", in "schedule",
        "a new record takes the place of the older of two", "there is one name, which the writer releases first";
    LateWritesLeaveLaterRecords, "late-write-wins", in "schedule",
        "a write leaves the record of a later time", "it replaces that record";
    RecordsPrecedeOnlyIfAtMostOnce, "recorded-after-the-start", in "schedule-short",
        "a job that must not run twice is recorded before it starts", "it is recorded after the work";
    FailuresAreNotRecorded, "failure-recorded", in "schedule",
        "a job that has failed leaves no record", "it leaves one";
    TimesStartWhileHeld, "late-scheduled-start", in "schedule-late-writes",
        "a scheduled job starts while its client holds the lock", "it may start after the lock was lost";
    // The record that precedes an at-most-once job.
    ProbesPrecedeTheLock, "no-probe", in "early-record",
        "a caller waits for the replica before it takes the lock", "it waits only after it has written the record";
    StandbysProbeAgain, "stale-probe", in "early-record",
        "a standby probes again under the lock", "it relies on its first probe";
    HoldersReadTheRecord, "record-unread", in "early-record",
        "a holder skips the job if it reads a record", "it replaces the record";
    StartNotesComeFirst, "note-after-the-record", in "early-record",
        "the start note precedes the record", "it is written when the job starts";
    RecordTokensAreFresh, "one-record-token", in "early-record",
        "each try to write the record has a new token", "all tries of a call have the same token";
    WritesNeedTheLock, "write-without-the-lock", in "early-record",
        "a caller sends a record only while it holds the lock", "it goes on after it has lost the lock";
    ErrorsConfirmNothing, "error-confirms", in "early-record",
        "only the replica's word confirms a record", "an error does too";
    DemotedPrimariesConfirmNothing, "demoted-primary-confirms", in "early-record",
        "a demoted primary confirms nothing", "it confirms, because it lists no replicas";
    ConfirmedRecordsAreReread, "no-reread", in "early-record",
        "a caller reads the record again after the confirmation", "it starts at once";
    RereadsCheckTheToken, "any-record-reread", in "early-record",
        "that read must find the caller's own token", "any record will do";
    RecordsAreNotAdopted, "record-adopted", in "early-record",
        "a caller does not start on another's record that it finds when it writes", "it takes that record for its own";
    RecordsAreNotReplaced, "any-record-replaced", in "early-record",
        "a write replaces no record of another caller", "it replaces any record";
    EachReturnRemoves, "confirmed-record-left", in "early-record",
        "each call that returns without a start removes its record", "it leaves a record that was confirmed";
    RemovalsNameTheToken, "any-record-removed", in "early-record",
        "a removal names the caller's own tokens", "it removes any record";
    RemovalsAreRetried, "removal-not-retried", in "early-record",
        "a caller retries a removal that has timed out", "it returns";
    FormerHoldersRemoveToo, "removal-needs-the-lock", in "early-record",
        "without the lock, a caller removes a record that was stored under it", "it removes nothing";
    LateWritesAreLeft, "late-write-removed", in "early-record",
        "it removes no other, which another caller may have adopted", "it removes all its records";
    RecordedJobsStartWhileHeld, "late-recorded-start", in "early-record",
        "a recorded job starts while its caller holds the lock", "it may start after the lock was lost";
    RecordsArePutBackAtOnce, "record-put-back-late", in "early-record",
        "a holder puts its record back with its lock", "it does so when the job has finished";
    StartNotesArePutBack, "note-not-put-back", in "early-record",
        "a holder puts its start note back with its lock", "it puts back only the record";
}

impl Rule {
    /// The name of the mutant that breaks the rule.
    pub const fn mutant(self) -> &'static str {
        self.row()[0]
    }

    /// The smallest world in which the checker notices the mutant.
    pub(crate) const fn world(self) -> &'static str {
        self.row()[1]
    }

    /// The rule, and what its mutant does instead.
    pub const fn words(self) -> (&'static str, &'static str) {
        let [_, _, kept, broken] = self.row();
        (kept, broken)
    }
}
