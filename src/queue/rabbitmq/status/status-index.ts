/**
 * What a reader of a topic's status stream (`status-log.ts`) knows of each tracked message.
 *
 * RabbitMQ finds no message by its id. So whoever appends, redrives, reschedules, cancels or
 * purges adds a *note* to the stream, afterwards. A quick consumer's status may come before
 * the note of its message: a result counts wherever it stands, and a death if it names that stay.
 *
 * Like the stream, it forgets the oldest first.
 */
import type { QueueMessage, Standing } from '../../contract.ts'
import { queuedIdentityOf, dedupeKey } from '../../job-identity.ts'
import { cancelledText, parseStatus } from '../../status/status-contract.ts'
import { statusLogBytes } from '../topology.ts'

/** In the place of a group's name. */
export const allGroups = '*'

/** `dueAt`: in milliseconds since 1970; 0 when it is not delayed. */
type NoteEntry = readonly [id: string, job: string, stay: string, dueAt: number]

/** When it began and ended, in milliseconds since 1970. */
interface Purge {
  readonly beganAt: number
  readonly purgedAt: number
}

/** 'moved' is 'queued' for a job that need not be the newest of its id. */
export type Change = 'queued' | 'moved' | 'cancelled'
export type Note = { readonly change: Change; readonly messages: readonly NoteEntry[] } | Purge

export type NotedMessage = Pick<QueueMessage, 'id' | 'headers' | 'publishedAt' | 'availableAt'> & { readonly redriven?: number }

export function toNoteEntry(message: NotedMessage): NoteEntry {
  const { job, stay } = queuedIdentityOf({ redriven: 0, ...message })
  return [message.id, job, stay, message.availableAt ?? 0]
}

interface Entry {
  /** Its place in the stream. */
  readonly order: number
  readonly text: string
  readonly dueAt: number
}

/** What an entry has as its text: a status; a stay, or '' when it is cancelled; the job that was queued last; the job that reported last. */
type Kind = 'status' | 'stay' | 'job' | 'reported'

/** Dropped at once: each walk from the start of a Map passes all that was deleted there. */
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
    // Consumers of 0.2.0 name no stay.
    const isDead = state === 'dead' && (newest === report || (death ?? `${publishedAt} 0`) === stay?.text)
    if (state === 'done' || isDead) return { status, queued: 'gone' }
    if (newest === stay && stay.text === '') return { status: cancelledText(job), queued: 'gone' }
    const purge = this.#purges.get(group)
    if (purge === undefined || purge.order < newest.order || newest.dueAt > purge.purgedAt)
      return { status, queued: { job, stay: stay?.text ?? '' } }
    // Never 'cancelled': a purge misses what another process holds, what is in the intake, and what waits for its retry.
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
