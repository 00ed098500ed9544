/** Tells the operator of folders and files that the user has named, and that every user of the machine can use. Their modes stay. */
import { resolve } from 'node:path'
import { isOpenToAll } from './private-files.ts'
import { shellWord } from '../text/shell-quoting.ts'
import { shown } from '../text/escape.ts'

const told = new Set<string>()
let isToldElsewhere = false

/** One warning, and each path once in a process. A warning of Node reaches a program that has no logger. */
export function warnOfOpenFiles(paths: readonly string[]): void {
  const open = paths
    .filter(isOpenToAll)
    .map((path) => resolve(path))
    .filter((path) => !told.has(path))
  if (open.length === 0 || isToldElsewhere) return
  for (const path of open) told.add(path)
  const message = `Headrace's data is accessible to every user of this machine. ${closingAdvice(open)}`
  process.emitWarning(shown(message), { code: 'HEADRACE_OPEN_FILES' })
}

/** For the processes of a node that open the files that its first owner has warned of. */
export function leaveWarningsOfOpenFiles(): void {
  isToldElsewhere = true
}

/** Ends with the command, so that it can be copied. */
export function closingAdvice(paths: readonly string[]): string {
  return `Restrict access (use o= instead of go= if a group shares the data): chmod go= ${paths.map(shellWord).join(' ')}`
}
