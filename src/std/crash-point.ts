/**
 * Crash points are named locations in the code at which a test can kill the process with SIGKILL.
 *
 * With `HEADRACE_CRASH_POINT=name:n`, the process is killed when it reaches that crash point for the n-th time. Without
 * the variable, a crash point costs one comparison.
 */
const [wantedName, wantedVisit = '1'] = (process.env['HEADRACE_CRASH_POINT'] ?? '').split(':')
let visitsLeft = Number(wantedVisit)

export const crashPointNames = [
  'append.before-commit',
  'append.after-commit',
  'apply.before-load',
  'apply.before-commit',
  'commit.before-decision',
  'commit.inside-decision',
  'commit.after-decision',
  'commit.between-files',
  'commit.after-files',
  'acknowledge.before',
  'checkpoint.before-drop',
  'redo.before-apply',
  'redo.between-files',
  'redo.after-apply',
] as const

export type CrashPointName = (typeof crashPointNames)[number]

export const transactionCrashPointNames = [
  'transaction.before-prepare',
  'transaction.between-prepares',
  'transaction.before-decision',
  'transaction.after-decision',
  'transaction.between-commits',
  'transaction.before-forget',
  'recovery.before-decide',
  'recovery.after-decide',
  'recovery.between-branches',
] as const

export type TransactionCrashPointName = (typeof transactionCrashPointNames)[number]

/** The crash points for commands that arrive through a queue on a server. */
export const queueCrashPointNames = ['queue.delivered', 'queue.before-acknowledge', 'queue.after-acknowledge'] as const

export type QueueCrashPointName = (typeof queueCrashPointNames)[number]

/** The crash points of a command log: after commands were read, and before and after the log commits a page of events. */
export const logCrashPointNames = ['log.delivered', 'log.after-commit', 'log.before-page', 'log.after-page'] as const

export type LogCrashPointName = (typeof logCrashPointNames)[number]

/** The crash points during a change of owner, when home is on a database server. */
export const ownerCrashPointNames = ['take.before-commit', 'take.after-commit', 'leave.before-commit', 'leave.after-commit'] as const

export type OwnerCrashPointName = (typeof ownerCrashPointNames)[number]

export const copyCrashPointNames = [
  'backup.between-files',
  'backup.before-end',
  'restore.before-decision',
  'restore.between-files',
  'restore.before-end',
] as const

export type CopyCrashPointName = (typeof copyCrashPointNames)[number]

/** The crash points while home imports the journal of Headrace's first release. */
export const journalCrashPointNames = [
  'journal.after-redo',
  'journal.between-pages',
  'journal.before-close',
  'journal.before-decision',
  'journal.after-decision',
] as const

export type JournalCrashPointName = (typeof journalCrashPointNames)[number]

/** The crash points while `headrace migrate` moves a home from its file to PostgreSQL. */
export const moveCrashPointNames = [
  'move.after-claim',
  'move.between-pages',
  'move.before-close',
  'move.after-close',
  'move.before-decision',
  'move.after-decision',
] as const

/** The crash points in sagas, TCC and three-phase commit. */
export const sagaCrashPointNames = [
  'saga.before-start',
  'saga.after-start',
  'saga.before-append',
  'saga.after-append',
  'saga.before-call',
  'saga.after-call',
  'saga.before-end',
  'saga.after-end',
] as const

export type SagaCrashPointName = (typeof sagaCrashPointNames)[number]

/**
 * Around a call of `perform`: after its start has committed, after the call, and after its result or last failure has
 * committed.
 */
export type PerformCrashPointName = 'perform.before-call' | 'perform.after-call' | 'perform.after-result' | 'perform.after-last-failure'

/** While follow-ups move to another partition: before a page is sent, after its commit there, and after the confirmation. */
export const partitionCrashPointNames = ['partition.before-deliver', 'partition.after-receive', 'partition.after-deliver'] as const

/** The crash points in `headrace partitions set`. */
export const resizeCrashPointNames = [
  'resize.after-schemas',
  'resize.after-hold',
  'resize.after-seal',
  'resize.between-pages',
  'resize.before-decision',
  'resize.after-decision',
] as const

type AnyCrashPointName =
  | (typeof resizeCrashPointNames)[number]
  | (typeof partitionCrashPointNames)[number]
  | PerformCrashPointName
  | CrashPointName
  | TransactionCrashPointName
  | SagaCrashPointName
  | QueueCrashPointName
  | LogCrashPointName
  | OwnerCrashPointName
  | CopyCrashPointName
  | JournalCrashPointName
  | (typeof moveCrashPointNames)[number]

export function crashPoint(name: AnyCrashPointName): void {
  if (name !== wantedName) return
  visitsLeft -= 1
  if (visitsLeft === 0) process.kill(process.pid, 'SIGKILL')
}
