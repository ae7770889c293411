"""Runs a shell command in the directory of a stack's EFS store, and prints its output.

The command can call `move_out PATH...`, which moves files or directories to a new directory beside the store, and
`move_back DIRECTORY PATH...`, which undoes that. Neither deletes or overwrites anything.

A one-off Fargate task runs it with the stack's image, task role and network, so no node has to work or to restart.
Needs the AWS CLI with an administrator's credentials.
"""

import argparse
import sys

from restore_file_system import Stack, aws, log, run_task, task_definition

NAME = "edit"
# Runs in the access point's root. $1 is the operator's command.
SHELL = """
fail() { echo "$*" >&2; exit 1; }
exists() { [ -e "$1" ] || [ -L "$1" ]; }
move() {
    from=$1 to=$2
    shift 2
    [ $# -gt 0 ] || fail "Name a path in the store. Nothing was moved."
    for path; do
        case "/$path/" in //* | */../* | */./*) fail "Give $path relative to the store. Nothing was moved." ;; esac
        exists "$from/$path" || fail "$from/$path does not exist. Nothing was moved."
        ! exists "$to/$path" || fail "$to/$path already exists. Nothing was moved."
    done
    for path; do
        mkdir -p "$(dirname "$to/$path")"
        mv -T "$from/$path" "$to/$path"
        echo "Moved $path to $to"
    done
}
move_out() { move . "../.moved/$(date -u +%Y%m%dT%H%M%SZ)" "$@"; }
move_back() { directory=$1; shift; move "$directory" . "$@"; }
cd .cluster
eval "$1"
"""


def run(stack: Stack, command: str) -> None:
    store = stack.outputs["BackupStore"]
    if stack.parameters.get("Store") == "s3":
        sys.exit(f"The store of stack {stack.name} is in S3 ({store}). Use `aws s3`.")
    process = {"user": "1000:1000", "entryPoint": ["/bin/sh", "-ec", SHELL, NAME], "command": [command]}
    access = {"accessPointId": stack.resource("AccessPoint"), "iam": "ENABLED"}
    volume = {"fileSystemId": store, "authorizationConfig": access}
    log(f"Starting a task on {store}. This takes a minute or two.")
    with task_definition(stack, NAME, process, volume, taskRoleArn=stack.role("TaskRole")) as definition:
        task = run_task(stack, definition)
    code = task["containers"][0].get("exitCode")
    if code is None:
        sys.exit(f"The task failed: {task.get('stoppedReason')}")
    stream = f"{NAME}/{NAME}/{task['taskArn'].split('/')[-1]}"
    log(f"The command exited with code {code}. Its output, from the log stream {stream}:")
    output = aws("logs", "filter-log-events", logGroupName=stack.outputs["LogGroup"], logStreamNames=[stream])
    sys.stdout.writelines(f"{event['message']}\n" for event in output["events"])
    if code:
        sys.exit(code)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stack", help="the stack's name")
    parser.add_argument("command", help="one argument, such as 'ls sets' or 'move_out generations'")
    arguments = parser.parse_args()
    run(Stack(arguments.stack), arguments.command)


if __name__ == "__main__":
    main()
