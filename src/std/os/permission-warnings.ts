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

/** Reports each path only once per process. A process warning also works in a program that has no logger. */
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

/** For the other processes of a node that open the same files, because the first owner process has already warned about them. */
export function suppressPermissionWarnings(): void {
  isSuppressed = true
}

/** The `chmod` command comes last in the text, so that it is easy to copy. */
export function restrictAccessAdvice(paths: readonly string[]): string {
  return `Restrict access (use o= instead of go= if a group shares the data): chmod go= ${paths.map(shellWord).join(' ')}`
}
