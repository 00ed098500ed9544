/** Tells the operator of folders and files that the user has named, and that every user of the machine can use. Their modes stay. */
import { resolve } from 'node:path'
import { isWorldAccessible } from './private-files.ts'
import { shellWord } from '../text/shell-quoting.ts'
import { escapeForDisplay } from '../text/escape.ts'

const warnedPaths = new Set<string>()
let isSuppressed = false

/** One warning, and each path once in a process. A warning of Node reaches a program that has no logger. */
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

/** For the processes of a node that open the files that its first owner has warned of. */
export function suppressPermissionWarnings(): void {
  isSuppressed = true
}

/** Ends with the command, so that it can be copied. */
export function restrictAccessAdvice(paths: readonly string[]): string {
  return `Restrict access (use o= instead of go= if a group shares the data): chmod go= ${paths.map(shellWord).join(' ')}`
}
