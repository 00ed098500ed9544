/**
 * Ensures that no test server or temporary folder outlives the test run.
 *
 * A small shell script runs outside our process group, and keeps a list of the servers and folders. When its pipe from
 * this process closes, the script kills the servers and deletes the folders. This works however this process exits,
 * even on SIGKILL.
 */
import { type ChildProcess, spawn } from 'node:child_process'

const script = `
pids=""; folders=""
while read -r action what; do
  case "$action" in
    pid) pids="$pids $what" ;;
    gone) left=""; for pid in $pids; do [ "$pid" = "$what" ] || left="$left $pid"; done; pids="$left" ;;
    folder) folders="$folders
$what" ;;
  esac
done
for pid in $pids; do kill -9 "$pid" 2>/dev/null; done
sleep 0.2
printf '%s\\n' "$folders" | while read -r folder; do
  case "$folder" in */headrace-test-*) rm -rf "$folder" ;; esac
done
`

let shell: ChildProcess | null = null

function send(line: string): void {
  if (shell === null) {
    shell = spawn('/bin/sh', ['-c', script], { stdio: ['pipe', 'ignore', 'ignore'], detached: true })
    shell.unref()
    const { stdin } = shell
    stdin?.on('error', () => {})
    if (stdin !== null && 'unref' in stdin && typeof stdin.unref === 'function') stdin.unref()
  }
  shell.stdin?.write(`${line}\n`)
}

export function killAtExit(pid: number): void {
  send(`pid ${pid}`)
}

export function cancelKillAtExit(pid: number): void {
  send(`gone ${pid}`)
}

export function removeAtExit(path: string): void {
  send(`folder ${path}`)
}
