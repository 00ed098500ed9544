/**
 * An in-memory index of the state of each tracked message, built from a topic's status stream (see `status-log.ts`).
 *
 * RabbitMQ cannot look up a message by its id. After every append, redrive, reschedule, cancel or purge, the caller
 * therefore writes a *note* about that operation to the stream. A *stay* is the period from the publication or redrive
 * of a message until the message leaves the queue.
 *
 * A fast consumer can write a message's status before the note about that message is written. A 'done' status therefore
 * applies wherever it is in the stream. A 'dead' status that precedes the note applies if it names the same stay.
 *
 * Like the stream, the index drops its oldest entries first.
 */
import type { QueueMessage, Standing } from '../../contract.ts'
import { queuedIdentityOf, dedupeKey } from '../../reused-message-ids.ts'
import { cancelledText, parseStatus } from '../../status/status-contract.ts'
import { statusLogBytes } from '../topology.ts'

/** Stands for a group's name in an entry that applies to all groups. */
export const allGroups = '*'

/** `dueAt` is in milliseconds since 1970, or 0 if the message is not delayed. */
type NoteEntry = readonly [id: string, job: string, stay: string, dueAt: number]

/** The start and end times of a purge, in milliseconds since 1970. */
interface Purge {
  readonly beganAt: number
  readonly purgedAt: number
}

/**
 * 'moved' means that the message was rescheduled. If the same id was published several times, 'queued' makes this
 * publication the newest one, and 'moved' does not.
 */
export type Change = 'queued' | 'moved' | 'cancelled'
export type Note = { readonly change: Change; readonly messages: readonly NoteEntry[] } | Purge

export type NotedMessage = Pick<QueueMessage, 'id' | 'headers' | 'publishedAt' | 'availableAt'> & { readonly redriven?: number }

export function toNoteEntry(message: NotedMessage): NoteEntry {
  const { job, stay } = queuedIdentityOf({ redriven: 0, ...message })
  return [message.id, job, stay, message.availableAt ?? 0]
}

interface Entry {
  /** The entry's order in the stream. */
  readonly order: number
  readonly text: string
  readonly dueAt: number
}

/**
 * The kind of an entry determines the meaning of its text:
 * - 'status': the status of the message.
 * - 'stay': the message's current stay, or '' if the message was cancelled.
 * - 'job': the job that was most recently queued under the message id.
 * - 'reported': the job that most recently reported a status under the message id.
 */
type Kind = 'status' | 'stay' | 'job' | 'reported'

/** A full index drops entries in bulk, because every iteration from the start of a Map skips the deleted entries' slots. */
const droppedCharacters = statusLogBytes / 64

export class StatusIndex {
  readonly #entries = new Map<string, Entry>()
  readonly #purges = new Map<string, Purge & { readonly order: number }>()
  #characters = 0
  #order = 0

  applyStatus(group: string, id: string, job: string, status: string): void {
    if (job !== '') this.#set('reported', group, id, job)
    this.#set('status', group, dedupeKey(id, job), status)
  }

  applyNote(group: string, note: Note): void {
    if ('purgedAt' in note) this.#purges.set(group, { ...note, order: ++this.#order })
    else
      for (const [id, job, stay, dueAt] of note.messages) {
        const namesJob = job !== '' || this.#jobOf(group, id) !== ''
        if (note.change === 'queued' && namesJob) this.#set('job', group, id, job)
        this.#set('stay', group, dedupeKey(id, job), note.change === 'cancelled' ? '' : stay, dueAt)
      }
  }

  status(group: string, id: string, job = ''): string | null {
    return this.#get('status', group, dedupeKey(id, job))?.text ?? null
  }

  queueStatus(group: string, id: string, job = this.#jobOf(group, id)): Standing {
    const report = this.#get('status', group, dedupeKey(id, job))
    const stay = this.#get('stay', group, dedupeKey(id, job))
    const newest = newer(report, stay)
    if (newest === undefined) return { status: null, queued: 'unseen' }
    const status = report?.text ?? null
    const { state, death } = parseStatus(status)
    const [publishedAt = 0] = (stay?.text ?? '').split(' ').map(Number)
    // `death` names the stay in which the message became a dead letter. A stored status may lack it.
    const isDead = state === 'dead' && (newest === report || (death ?? `${publishedAt} 0`) === stay?.text)
    if (state === 'done' || isDead) return { status, queued: 'gone' }
    if (newest === stay && stay.text === '') return { status: cancelledText(job), queued: 'gone' }
    const purge = this.#purges.get(group)
    if (purge === undefined || purge.order < newest.order || newest.dueAt > purge.purgedAt)
      return { status, queued: { job, stay: stay?.text ?? '' } }
    // Never report a message as 'cancelled' because its queue was purged: the message may still exist. A purge misses the
    // messages that another process holds, that are not yet routed to a partition, or that are waiting for a retry.
    const hasWaited = newest === stay && stay.dueAt === 0 && publishedAt <= purge.beganAt
    return { status: null, queued: hasWaited ? 'gone' : 'unseen' }
  }

  #jobOf(group: string, id: string): string {
    return (this.#get('job', group, id) ?? this.#get('reported', group, id))?.text ?? ''
  }

  #get(kind: Kind, group: string, name: string): Entry | undefined {
    return newer(this.#entries.get(keyOf(kind, group, name)), this.#entries.get(keyOf(kind, allGroups, name)))
  }

  #set(kind: Kind, group: string, name: string, text: string, dueAt = 0): void {
    const key = keyOf(kind, group, name)
    this.#drop(key)
    this.#entries.set(key, { order: ++this.#order, text, dueAt })
    this.#characters += key.length + text.length
    if (this.#characters <= statusLogBytes) return
    for (const oldest of this.#entries.keys()) {
      this.#drop(oldest)
      if (this.#characters <= statusLogBytes - droppedCharacters) return
    }
  }

  #drop(key: string): void {
    const entry = this.#entries.get(key)
    if (entry === undefined) return
    this.#entries.delete(key)
    this.#characters -= key.length + entry.text.length
  }
}

const keyOf = (kind: Kind, group: string, name: string): string => `${kind} ${group} ${name}`

const newer = (a: Entry | undefined, b: Entry | undefined): Entry | undefined => ((a?.order ?? 0) > (b?.order ?? 0) ? a : b)
