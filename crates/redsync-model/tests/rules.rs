//! Every rule is needed: where one is broken, something goes wrong that the model notices. And where none is, nothing does.

use redsync_model::{Rule, check, hunt};

fn is_noticed(rule: Rule) {
    let checked = hunt(rule, 1);
    assert!(!checked.broken.is_empty(), "{} survives in {}", rule.mutant(), checked.name);
}

macro_rules! noticed {
    ($($name:ident: $rule:ident;)*) => {
        $(#[test] fn $name() { is_noticed(Rule::$rule); })*
        #[test]
        fn every_rule_is_tried() {
            assert_eq!([$(Rule::$rule),*], Rule::ALL);
        }
    };
}

noticed! {
    bounds_start_before_sending: BoundsStartBeforeSending;
    drift_is_taken_off: DriftIsTakenOff;
    a_majority_of_ends_stands: AMajorityOfEndsStands;
    loss_is_final: LossIsFinal;
    failures_are_undone: FailuresAreUndone;
    tokens_are_fresh: TokensAreFresh;
    releasing_checks_the_owner: ReleasingChecksTheOwner;
    restarts_are_guarded: RestartsAreGuarded;
    quarantines_last: QuarantinesLast;
    quarantines_count_attempts: QuarantinesCountAttempts;
    grants_count_from_their_round: GrantsCountFromTheirRound;
    stale_rounds_are_over: StaleRoundsAreOver;
    yielded_leases_count_for_nothing: YieldedLeasesCountForNothing;
    lost_yields_spoil: LostYieldsSpoil;
    unwanted_grants_are_passed_on: UnwantedGrantsArePassedOn;
    deletes_look_for_waiters: DeletesLookForWaiters;
    told_grants_are_confirmed: ToldGrantsAreConfirmed;
    the_dead_are_skipped: TheDeadAreSkipped;
    handing_over_counts: HandingOverCounts;
    fences_are_confirmed: FencesAreConfirmed;
    fences_stand_with_their_leases: FencesStandWithTheirLeases;
    confirming_checks_the_owner: ConfirmingChecksTheOwner;
    counters_follow_time: CountersFollowTime;
    markers_name_the_history: MarkersNameTheHistory;
    replicas_are_refused: ReplicasAreRefused;
    markers_are_read_again: MarkersAreReadAgain;
    markers_are_read_after_the_grant: MarkersAreReadAfterTheGrant;
    one_ceiling_for_all: OneCeilingForAll;
    cut_off_primaries_are_awaited: CutOffPrimariesAreAwaited;
    quarantines_count_requests: QuarantinesCountRequests;
    extensions_await_cut_off_primaries: ExtensionsAwaitCutOffPrimaries;
    extensions_need_a_lease: ExtensionsNeedALease;
    pushes_are_not_believed: PushesAreNotBelieved;
    surviving_connections_run_the_script: SurvivingConnectionsRunTheScript;
    markers_name_the_election: MarkersNameTheElection;
    resets_are_no_elections: ResetsAreNoElections;
    markers_name_the_reset: MarkersNameTheReset;
    sentinels_are_asked_again: SentinelsAreAskedAgain;
    sentinels_count_by_the_answer: SentinelsCountByTheAnswer;
    all_replicas_acknowledge: AllReplicasAcknowledge;
    waits_follow_a_write: WaitsFollowAWrite;
    names_are_sorted: NamesAreSorted;
    only_a_prefix_is_kept: OnlyAPrefixIsKept;
    conflicts_keep_a_prefix: ConflictsKeepAPrefix;
    lost_names_are_taken_again: LostNamesAreTakenAgain;
    queues_stay_closed: QueuesStayClosed;
    locks_close_for_the_rest: LocksCloseForTheRest;
    quarantines_cover_closed_locks: QuarantinesCoverClosedLocks;
    first_readers_count: FirstReadersCount;
    readers_count_by_one: ReadersCountByOne;
    readers_wait_for_writers: ReadersWaitForWriters;
    the_last_reader_frees: TheLastReaderFrees;
    permits_are_locks: PermitsAreLocks;
    collectors_have_the_door: CollectorsHaveTheDoor;
    doors_are_kept: DoorsAreKept;
    lost_doors_end_the_wait: LostDoorsEndTheWait;
    denials_need_a_majority: DenialsNeedAMajority;
    jobs_are_due_when_callers_come: JobsAreDueWhenCallersCome;
    marks_count_from_the_start: MarksCountFromTheStart;
    later_marks_stay: LaterMarksStay;
    forgetful_nodes_deny_nothing: ForgetfulNodesDenyNothing;
    presumptions_await_all_nodes: PresumptionsAwaitAllNodes;
    old_marks_prove_little: OldMarksProveLittle;
    marks_need_a_majority: MarksNeedAMajority;
    marks_follow_the_work: MarksFollowTheWork;
    jobs_start_while_held: JobsStartWhileHeld;
}

#[test]
fn nothing_goes_wrong_where_no_rule_is_broken() {
    for name in [
        "one-extends",
        "one-fast",
        "one-crashes",
        "one-forged",
        "three-wrong-clocks",
        "one-reads",
        "several-names",
        "at-least",
        "semaphore",
        "semaphore-both",
        "once-wiped",
    ] {
        let checked = check(name, 1, 1).expect("it is in the catalogue");
        assert!(checked.holds(), "{name}: {:?}, never: {:?}", checked.broken, checked.unseen);
    }
}
