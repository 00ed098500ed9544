/**
 * Too many callers: who of those that wait for an outcome may stay.
 *
 * A burst waits for a moment, and is served. When more comes than can be written
 * for longer than that, a long queue serves nobody sooner: it only lets all of
 * them wait. (RFC 8289 tells the two apart in the same way.)
 *
 *   open ──more wait than have room, and no fewer lastingMs later──> full
 *   full ──nobody came, or all had room, for lastingMs──> open
 *
 * It stays open while the loop catches up after a stop (grace-period.ts).
 *
 * While it is full, the room is dealt out before each batch, as one deals cards:
 * each tenant in turn has one command more, the one of highest priority first.
 * So nobody is refused who asks for less than a fair share, and what some leave
 * of theirs is there for the others. Until then nothing is done for a command but
 * to remember it, however many tenants there are.
 */
import type { Priority } from '../../queue/contract.ts'
import { Deque } from '../../std/collections/deque.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { CatchUp } from './grace-period.ts'
import type { CommandState } from '../command.ts'

/** How long a crowd must last to be one, in milliseconds: the interval of RFC 8289. */
const lastingMs = 100

/** What callers hear who have to go: one error for all of them, since they are many. */
export const crowded = new HeadraceError(
  'queue-slow',
  'Commands arrive faster than they can be written. Send the command again after the pause.',
  {
    retryAfterMs: 1_000,
  },
)

export class Crowd {
  readonly #catchUp: CatchUp
  /** Those that came since the last look. */
  #newest: CommandState[] = []
  /** The others, in order of position. Some that were refused or answered are still among them. */
  #commands = new Deque<CommandState>()
  #full = false
  /** When more began to wait than have room, and how many did. */
  #since = 0
  #countThen = 0
  /** Position of the last command that went into a batch. */
  taken = 0
  /** When more were seen last than have room. */
  #seenAt = Number.NEGATIVE_INFINITY

  constructor(tookOver: boolean) {
    this.#catchUp = new CatchUp(tookOver)
  }

  join(command: CommandState): void {
    this.#newest.push(command)
  }

  /** The loop is through with what it took after `tooMany`. */
  turnEnded(commands: number, hasFailed: boolean): void {
    this.#catchUp.turnEnded(commands, hasFailed)
  }

  /**
   * A batch is about to be taken. Returns those that have to go. Room is for as many as the batch
   * takes; or as many as there are commands that nobody waits for, since these
   * make callers wait whoever is refused; and for who had room before.
   */
  tooMany(inFront: number, batchCommandsMax: number): readonly CommandState[] {
    const commands = this.#commands
    const waits = ({ stage, entry }: CommandState): boolean => stage !== 'over' && entry.position > this.taken
    for (let first = commands.peek(); first !== undefined && !waits(first); first = commands.peek()) commands.shift()
    const hadRoom = this.#full ? commands.length : 0
    for (const command of this.#newest) if (waits(command)) commands.push(command)
    this.#newest = []
    const room = Math.max(batchCommandsMax, inFront - commands.length, hadRoom)
    const fits = commands.length <= room
    const isBacklog = !fits && this.#catchUp.isUnderWay
    if (isBacklog) this.#seenAt = Number.NEGATIVE_INFINITY
    const isFull = !fits && !isBacklog && this.#lasts(commands)
    // One batch with room for all does not end an overload.
    const isOverload = this.#full && performance.now() - this.#seenAt < lastingMs
    this.#catchUp.turnBegins(isOverload ? 'overload' : fits ? 'calm' : 'backlog')
    return isFull ? this.#deal(room) : []
  }

  /** More wait than have room: whether they are more than a burst. */
  #lasts(commands: Deque<CommandState>): boolean {
    const now = performance.now()
    // The first of them came long after the last crowd: nobody came in between, or all had room.
    const isNew = (commands.peek() as CommandState).takenAt - this.#seenAt >= lastingMs
    this.#seenAt = now
    if (isNew) this.#full = false
    else if (this.#full || now - this.#since < lastingMs) return this.#full
    else this.#full = commands.length >= this.#countThen
    // It has just begun, or may be a burst on its way out.
    this.#since = now
    this.#countThen = commands.length
    return this.#full
  }

  /** Gives each tenant a place in turn, and returns those for whom none is left. */
  #deal(room: number): readonly CommandState[] {
    const ranked: Record<Priority, CommandState[]> = { high: [], normal: [], low: [] }
    /** How many places each tenant has. */
    const places = new Map<string, number>()
    const placeOf = ({ entry: { tenant } }: CommandState): number => {
      const place = places.get(tenant) ?? 0
      places.set(tenant, place + 1)
      return place
    }
    let left = room
    for (const command of this.#commands) {
      if (mayGo(command)) ranked[command.definition?.options.priority ?? 'normal'].push(command)
      else {
        placeOf(command)
        left -= 1
      }
    }
    const turns: CommandState[][] = []
    for (const command of [...ranked.high, ...ranked.normal, ...ranked.low]) {
      const place = placeOf(command)
      const turn = turns[place]
      if (turn === undefined) turns[place] = [command]
      else turn.push(command)
    }
    const gone = new Set(turns.flat().slice(Math.max(0, left)))
    const staying = new Deque<CommandState>()
    for (const command of this.#commands) if (!gone.has(command)) staying.push(command)
    this.#commands = staying
    return [...gone]
  }
}

/** Whether it may still be refused: it is written nowhere, and nobody was told that it is kept, or is about to be. */
function mayGo({ stage, inHome, keepAsked }: CommandState): boolean {
  return (stage === 'ready' || stage === 'home') && !inHome && !keepAsked
}
