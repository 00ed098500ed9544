/**
 * The one way to an etcd cluster. Requests go to one member, the first of the url, until
 * that member fails, has no leader or keeps silent; then they go to the next.
 *
 * What must hold:
 * - A call ends within `timeoutMs`, with its answer or an error of the table.
 * - A request is sent again when its answer is missing: a request to a leader that has
 *   died is answered by nobody. So each request must be one that may be applied twice,
 *   or late, by what it compares. The answer to an earlier try still counts: its repeat may
 *   fail only because that try was applied.
 * - A watch is on the member that gets the requests, since only they notice its silence.
 * - An error tells whether the call may have been applied (`mayBeApplied` of `errors.ts`).
 */
import { checkBounds, numberOption } from '../../std/options/bounds.ts'
import { deferred } from '../../std/async/deferred.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { insist } from '../../std/async/retry.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Permits } from '../../std/async/semaphore.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import { late, within } from '../../std/async/timeout.ts'
import { Channel, type Stream } from './channel.ts'
import { Failure, lost, silent } from './errors.ts'
import { type Request, type WatchAnswer, watchKey } from './requests.ts'
import { type Cluster, type Member, parseUrl } from './url.ts'

export interface EtcdConnectionOptions {
  /** `etcd://user:password@host:port,host:port`, with the parameters of TLS. Default: 'etcd://127.0.0.1:2379'. */
  readonly url?: string | undefined
  /** Starts every key: 1 to 64 of letters, digits, `/`, `:`, `_`, `.`, `-`. Default: 'headrace/'. */
  readonly prefix?: string | undefined
  /** Longest time of one request, with its tries at other members, in milliseconds. Default: 5000. */
  readonly timeoutMs?: number | undefined
}

export const etcdConnectionOptions = ['url', 'prefix', 'timeoutMs']

const boundTable = { timeoutMs: numberOption(5_000, 10, 60_000, 'Timeout of one request.') }

/** Requests on their way at once, and those that wait for their turn. */
const callsMax = 128
const waitingMax = 50_000
/** How long the first try waits for its answer. Each silence doubles it. After a slow answer it begins higher. */
const firstTryMs = 1_000
const retryBaseMs = 10
const retryMaxMs = 200

export interface Answered<Answer> {
  readonly answer: Answer
  /** Another try had no answer: it may have been applied, or may still be. */
  readonly wasRepeated: boolean
}

type Send<Answer> = (channel: Channel, token: string | null) => Promise<Answer>

/** What the tries of one call have found so far. */
interface Tries<Answer> {
  readonly deadline: number
  /** The call has ended; a try that is still on its way is the last. */
  isOver: boolean
  /** Leave the channels on which a late answer may come. */
  readonly leaves: (() => void)[]
  /** Takes the answer to a try that was given up; null when that is worth nothing. */
  readonly hearLate: ((answer: Answer) => void) | null
  /** How long the next one waits for its answer. */
  nextMs: number
  /** Places of members. When it has them all, the call fails at once. */
  readonly unreachable: Set<number>
  unanswered: boolean
  mayBeApplied: boolean
  /** The failure that tells the caller most. */
  telling: Failure | null
}

/** Connects with the first call. Throws what is wrong with the options. */
export function etcdConnection(options: EtcdConnectionOptions): EtcdConnection {
  const { url = 'etcd://127.0.0.1:2379', prefix = 'headrace/' } = options
  if (typeof prefix !== 'string' || !/^[\w/:.-]{1,64}$/.test(prefix))
    throw new HeadraceError('option-invalid', 'prefix must be 1 to 64 letters, digits, slashes, colons, dots, dashes or underscores.', {
      details: { option: 'prefix' },
    })
  return new EtcdConnection(parseUrl(url), prefix, checkBounds(boundTable, options).timeoutMs)
}

const unsent = (message: string): HeadraceError =>
  new HeadraceError('engine-unavailable', message, { details: { unanswered: false, mayBeApplied: false } })

const closed = { reason: 'closed', error: () => unsent('The connection to etcd is closed.') }

/** Ends a try that has waited for its channel while another was answered. */
const needless = new Error('The call is over.')

export class EtcdConnection {
  readonly prefix: string
  readonly timeoutMs: number
  readonly #cluster: Cluster
  readonly #life = new Lifetime(closed.error)
  readonly #turns = new Permits(callsMax)
  /** By the place of the member in the url. */
  readonly #channels: (Channel | undefined)[] = []
  /** What ends each watch, and its channel. */
  readonly #watches = new Map<() => void, Channel>()
  #place = 0
  /** How long the last answer took. */
  #answerMs = 0

  constructor(cluster: Cluster, prefix: string, timeoutMs: number) {
    this.#cluster = cluster
    this.prefix = prefix
    this.timeoutMs = timeoutMs
  }

  /** Aborts at `close()`. */
  get signal(): AbortSignal {
    return this.#life.signal
  }

  /** Another connection to the same cluster, which begins at the member that serves this one. */
  another(): EtcdConnection {
    const another = new EtcdConnection(this.#cluster, this.prefix, this.timeoutMs)
    another.#place = this.#place
    return another
  }

  /** `what` is the work in words, for errors: 'taking a lock'. */
  async call<Answer>(what: string, request: Request<Answer>): Promise<Answer> {
    return (await this.write(what, request)).answer
  }

  /** As `call`, for a caller that must know whether the request was sent more than once. */
  write<Answer>(what: string, request: Request<Answer>): Promise<Answered<Answer>> {
    return this.#run(what, 'any', (channel, token) => channel.ask(request, token))
  }

  /** Resolves when etcd has set the watch up. `hear` gets every answer, also the first. The watch ends when its member fails or is left. */
  async watch(what: string, key: string, after: bigint, hear: (answer: WatchAnswer) => void): Promise<Stream> {
    const watched = await this.#run(what, 'last', async (channel, token) => {
      const first = deferred<Failure | null>()
      const stream = channel.listen(watchKey(key, after), token, (answer) => {
        const isRefused = answer.ended !== null && !answer.isCompacted
        first.resolve(isRefused ? channel.refusal(answer.ended) : null)
        if (!isRefused) hear(answer)
        if (answer.ended !== null) stream.cancel()
      })
      const ended = stream.ended.then((failure) => {
        first.resolve(failure ?? lost(channel.where))
        return failure
      })
      const failure = await first.promise
      if (failure !== null) throw failure
      this.#watches.set(stream.cancel, channel)
      detach(ended.then(() => this.#watches.delete(stream.cancel)))
      return { ...stream, ended }
    })
    this.#endStrayWatches()
    return watched.answer
  }

  /** Ends the calls under way, and waits for no server. */
  close(): Promise<void> {
    return this.#life.close()
  }

  /** `heard`: the tries whose answer counts. A watch is of no use on a channel that was retired for its silence. */
  #run<Answer>(what: string, heard: 'any' | 'last', send: Send<Answer>): Promise<Answered<Answer>> {
    return this.#life.call(async () => {
      const deadline = performance.now() + this.timeoutMs
      const waits = this.#turns.taken >= callsMax
      if (this.#turns.waiting >= waitingMax)
        throw unsent(`${waitingMax} calls are already queued for etcd, so the call for ${what} was refused.`)
      // The wait for a turn needs no limit of its own: that of each call in front comes earlier.
      return this.#turns.use(() => {
        // A try with almost no time would take a member for silent that is only busy.
        if (!waits || deadline - performance.now() >= Math.min(firstTryMs, this.timeoutMs) / 2)
          return this.#insist(what, heard, send, deadline)
        throw unsent(`${callsMax} earlier calls kept etcd busy for ${this.timeoutMs} ms (timeoutMs), so the call for ${what} was not sent.`)
      })
    })
  }

  async #insist<Answer>(what: string, heard: 'any' | 'last', send: Send<Answer>, deadline: number): Promise<Answered<Answer>> {
    const first = deferred<Answer>()
    const tries: Tries<Answer> = {
      deadline,
      isOver: false,
      leaves: [],
      hearLate: heard === 'any' ? first.resolve : null,
      nextMs: Math.max(firstTryMs, Math.min(2 * this.#answerMs, this.timeoutMs / 2)),
      unreachable: new Set(),
      unanswered: false,
      mayBeApplied: false,
      telling: null,
    }
    const passes = (failure: unknown): boolean =>
      !tries.isOver && isInstance(failure, Failure) && failure.passes && tries.unreachable.size < this.#cluster.members.length
    const how = { passes, signal: this.#life.signal, patienceMs: deadline - performance.now(), baseMs: retryBaseMs, maxMs: retryMaxMs }
    detach(insist(() => this.#try(send, tries), how).then(first.resolve, first.reject))
    try {
      const answer = await first.promise
      return { answer, wasRepeated: tries.unanswered }
    } catch (thrown) {
      if (!this.#life.isOver && !isInstance(thrown, Failure)) throw thrown
      const { reason, error } = this.#life.isOver || tries.telling === null ? closed : tries.telling
      const { code, message, details } = error(what)
      const { unanswered, mayBeApplied } = tries
      throw new HeadraceError(code, message, { details: { ...details, reason, unanswered, mayBeApplied } })
    } finally {
      tries.isOver = true
      for (const leave of tries.leaves) leave()
    }
  }

  async #try<Answer>(send: Send<Answer>, tries: Tries<Answer>): Promise<Answer> {
    this.#life.check()
    const place = this.#place
    const channel = this.#channelAt(place)
    const leftMs = tries.deadline - performance.now()
    if (leftMs <= 0) {
      tries.telling ??= silent(channel.where, this.timeoutMs)
      throw tries.telling
    }
    let isSent = false
    const leave = channel.enter()
    try {
      const asking = channel.withToken(async (token) => {
        if (tries.isOver) throw needless
        isSent = true
        const sentAt = performance.now()
        const answer = await send(channel, token)
        this.#answerMs = performance.now() - sentAt
        return answer
      })
      const answer = await within(asking, Math.min(tries.nextMs, leftMs))
      if (answer !== late) return answer
      if (isSent && !tries.isOver && tries.hearLate !== null) {
        tries.leaves.push(channel.enter())
        detach(asking.then(tries.hearLate, () => {}))
      }
      tries.nextMs *= 2
      channel.retire()
      throw silent(channel.where, this.timeoutMs)
    } catch (failure) {
      if (!isInstance(failure, Failure)) throw failure
      note(tries, failure, place, isSent)
      if (failure.passes && failure.reason !== 'token-expired' && this.#place === place) {
        this.#place = (place + 1) % this.#cluster.members.length
        this.#endStrayWatches()
      }
      throw failure
    } finally {
      leave()
    }
  }

  #endStrayWatches(): void {
    for (const [cancel, channel] of this.#watches) if (channel !== this.#channels[this.#place]) cancel()
  }

  #channelAt(place: number): Channel {
    const known = this.#channels[place]
    if (known?.isRetired === false) return known
    const channel = new Channel(this.#cluster.members[place] as Member, this.#cluster.account, this.#life)
    this.#channels[place] = channel
    return channel
  }
}

function note<Answer>(tries: Tries<Answer>, failure: Failure, place: number, isSent: boolean): void {
  tries.unanswered ||= isSent && failure.reason === 'unanswered'
  tries.mayBeApplied ||= isSent && failure.mayBeApplied
  if (failure.reason === 'unreachable') tries.unreachable.add(place)
  else tries.unreachable.delete(place)
  if (failure.weight >= (tries.telling?.weight ?? 0)) tries.telling = failure
}
