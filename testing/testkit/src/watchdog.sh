# Kills the servers of a killed test process, and removes their directories.
#
# Arguments: $1, the common prefix of all server directories.
# Input:     lines `made DIR`, `removed DIR`, `started PID`, `tidies PID`, `ended PID`. The input ends with the test process.
# Caller:    watchdog.rs, once per test process.

# Ignores signals for the tests, because the watchdog must outlive them.
trap '' INT TERM HUP QUIT

prefix=$1
pids=' '
tidy=' ' # The processes that get time to clean up.
set -- # From here on, the positional parameters are the directories.

while read -r event subject; do
    case $event in
    made) set -- "$@" "$subject" ;;
    removed)
        for directory; do
            shift
            [ "$directory" = "$subject" ] || set -- "$@" "$directory"
        done
        ;;
    started) pids="$pids$subject " ;;
    tidies) tidy="$tidy$subject " ;;
    ended)
        case $pids in
        *" $subject "*) pids="${pids%% $subject *} ${pids#* $subject }" ;;
        esac
        case $tidy in
        *" $subject "*) tidy="${tidy%% $subject *} ${tidy#* $subject }" ;;
        esac
        ;;
    esac
done

for pid in $tidy; do
    kill -QUIT "$pid"
    for _ in 1 2 3 4 5 6 7 8 9 10; do
        kill -0 "$pid" || break
        sleep 0.1
    done
done

for pid in $pids; do
    kill -9 "$pid"
done

for directory; do
    case $directory in
    */../*) continue ;;
    "$prefix"*) ;;
    *) continue ;;
    esac
    # Repeats, because a dying server may still finish a system call that creates a file.
    for _ in 1 2 3 4 5 6 7 8 9 10; do
        rm -rf -- "$directory"
        [ -e "$directory" ] || break
        sleep 0.1
    done
done
