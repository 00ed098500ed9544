/** The words for each kind of item that needs attention, and for each action. */
import type { AttentionAction, AttentionKind } from '../../../../std/attention-contract.ts'

interface KindWords {
  readonly title: string
  readonly singular: string
  readonly plural?: string
  readonly about: string
  /** What each action does to one item. */
  readonly consequences: Readonly<Partial<Record<AttentionAction, string>>>
}

export const kinds: Readonly<Record<AttentionKind, KindWords>> = {
  'dead-letter': {
    title: 'Dead letters',
    singular: 'dead letter',
    about: 'Commands that have failed permanently. They wrote nothing.',
    consequences: {
      redrive: 'A redriven command runs again with the same id and input. If the cause is still there, it becomes a dead letter again.',
      drop: 'A dropped command is never applied, and its input is deleted. Commands that wait behind it continue. This cannot be undone.',
    },
  },
  'blocked-key': {
    title: 'Blocked keys',
    singular: 'blocked key',
    about: 'Keys whose commands wait behind a dead letter, so that they keep their order.',
    consequences: {
      redrive: 'The dead letter that blocks a key runs again. If it succeeds, the waiting commands follow in their order.',
      drop: 'The dead letter that blocks a key is deleted, and the waiting commands continue without it. This cannot be undone.',
    },
  },
  'dead-event': {
    title: 'Dead events',
    singular: 'dead event',
    about: 'Events that could not be published, and messages of the command log that are no valid commands.',
    consequences: {
      redrive: 'A redriven event is published again, after later events of its key.',
      drop: 'A dropped event is never published. This cannot be undone.',
    },
  },
  'dead-message': {
    title: 'Dead messages',
    singular: 'dead message',
    about: 'Messages that a consumer has failed to handle.',
    consequences: {
      redrive: 'A redriven message is delivered to its consumer group again.',
      drop: 'A dropped message is never handled. This cannot be undone.',
    },
  },
  transaction: {
    title: 'Transactions in doubt',
    singular: 'transaction',
    about: 'Transactions that not all of their databases have finished. Most resolve themselves when the databases are back.',
    consequences: {
      commit: 'The prepared branches are committed. If the decision was to abort, the databases will differ. This cannot be undone.',
      abort: 'The prepared branches are rolled back. If the decision was to commit, the databases will differ. This cannot be undone.',
      forget: 'The records of the transaction are deleted. Compare and repair the databases first. This cannot be undone.',
    },
  },
  saga: {
    title: 'Parked sagas',
    singular: 'parked saga',
    about: 'Sagas, TCC transactions and three-phase commits that can neither finish nor roll back by themselves.',
    consequences: { redrive: 'A redriven run repeats the call at which it was parked, and continues from there.' },
  },
}

export const actions: Readonly<Record<AttentionAction, { readonly label: string; readonly done: string }>> = {
  redrive: { label: 'Redrive', done: 'Redrove' },
  drop: { label: 'Drop', done: 'Dropped' },
  commit: { label: 'Commit', done: 'Committed' },
  abort: { label: 'Abort', done: 'Aborted' },
  forget: { label: 'Forget', done: 'Forgot' },
}
