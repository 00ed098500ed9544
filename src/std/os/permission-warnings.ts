/**
 * Warns the operator if a folder or file that the user has configured is accessible to every user of the machine. The
 * permissions are not changed.
 */
import { resolve } from 'node:path'
import { isWorldAccessible } from './private-files.ts'
import { shellWord } from '../text/shell-quoting.ts'
import { escapeForDisplay } from '../text/escape.ts'

const warnedPaths = new Set<string>()
let isSuppressed = false

/**
 * Emits a single warning that lists the world-accessible paths. Each path is reported only once per process. A Node.js
 * process warning is used, because it also works in a program that has no logger.
 */
export function warnOfExposedFiles(paths: readonly string[]): void {
  const exposed = paths
    .filter(isWorldAccessible)
    .map((path) => resolve(path))
    .filter((path) => !warnedPaths.has(path))
  if (exposed.length === 0 || isSuppressed) return
  for (const path of exposed) warnedPaths.add(path)
  const message = `Headrace's data is accessible to every user of this machine. ${restrictAccessAdvice(exposed)}`
  process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_OPEN_FILES' })
}

/**
 * Turns off the permission warnings in this process. The node's first owner process has already warned about the files,
 * so other processes that open the same files call this function.
 */
export function suppressPermissionWarnings(): void {
  isSuppressed = true
}

/** Returns advice on how to restrict access to the paths. The `chmod` command comes last in the text, so that it is easy to copy. */
export function restrictAccessAdvice(paths: readonly string[]): string {
  return `Restrict access (use o= instead of go= if a group shares the data): chmod go= ${paths.map(shellWord).join(' ')}`
}
