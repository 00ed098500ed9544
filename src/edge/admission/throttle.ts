/**
 * What the owner would refuse, an edge refuses by itself: most of it, for next to
 * nothing, while the owner does what it has accepted.
 *
 * Once the owner has refused a command, the edge keeps a credit for all like it.
 * To send one on takes one, and each that the owner has taken brings back a little
 * more. So the owner sees little more than it takes; when it takes more again, its
 * answers tell. Nobody has to tell edges anything, on whatever node they are.
 * (Adaptive throttling, from chapter 21 of Site Reliability Engineering, with a
 * credit in place of chance.)
 *
 * There is one credit for the commands of one name, and one for those of each of
 * its tenants: the first holds back many tenants with one command each, the
 * second holds back a greedy one, and leaves the others alone.
 *
 * An edge looks up no ids. All of its refusals are retryable, and say nothing about earlier attempts.
 */
import type { Registry } from 'prom-client'
import { Counters } from '../../observe/series.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import { type Problem, problemOf } from '../routes/problem-document.ts'

/** What each that the owner has taken brings back. */
const creditPerAccepted = 1.2
/** What comes back by itself in a millisecond: else an owner that takes nothing for a while would never be asked again. */
const creditPerMs = 0.02
/** What all tenants of a command have together when one of them is refused first: the others are not held back for a greedy one before it is itself. */
const initialCommandCredit = 100
/** The first credit of a tenant after a refusal that may last for hours. Only the owner can recognize a resent command, so only a flood is held back. */
const creditBeforeFlood = 100
/** Who has saved up as much is held back no more. */
const creditMax = 1_000
/** Credits that are kept at once; past it the first is forgotten. */
const entriesMax = 10_000

/** Refusals that speak of more than one command. */
const overloadCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>(['overloaded', 'queue-full', 'queue-slow', 'rate-limited'])
/** Values of `details.of` for limits that say nothing about other commands: that of one key, and that of the lookups for invalid commands. */
const narrowLimits: ReadonlySet<unknown> = new Set(['key', 'lookups'])

/** A refusal that is sent again and again. */
export interface Refusal {
  readonly problem: Problem
  /** The same as JSON. */
  readonly text: string
}

interface Credit {
  refusal: Refusal
  balance: number
  /** When `balance` was right, on the monotonic clock. */
  refilledAt: number
}

export class Throttle {
  readonly #now: () => number
  readonly #refusals: Counters
  /** By command, and by tenant and command. */
  readonly #credits = new Map<string, Credit>()

  /** `now` is a monotonic clock, in milliseconds. */
  constructor(registry: Registry, now: () => number = () => performance.now()) {
    this.#now = now
    this.#refusals = new Counters(
      registry,
      'headrace_http_refusals_total',
      'Commands that an edge refused without contacting the owner, because the owner had refused similar commands, by error code.',
      ['command', 'answer'],
    )
  }

  /** The answer to a command that is not to be sent on; null when it is. */
  checkRefusal(command: string, tenant: string): Refusal | null {
    if (this.#credits.size === 0) return null
    const now = this.#now()
    const credits = creditKeys(command, tenant).map((name) => this.#refill(name, now))
    const exhausted = credits.find((credit) => credit !== undefined && credit.balance < 1)
    if (exhausted !== undefined) {
      this.#refusals.add(1, command, exhausted.refusal.problem.code)
      return exhausted.refusal
    }
    for (const credit of credits) if (credit !== undefined) credit.balance -= 1
    return null
  }

  /** What the owner has answered to a command: null when it has taken it. */
  recordResult(command: string, tenant: string, error: HeadraceError | null): void {
    if (error === null || !overloadCodes.has(error.code) || narrowLimits.has(error.details?.['of'])) {
      if (this.#credits.size === 0) return
      for (const name of creditKeys(command, tenant)) {
        const credit = this.#credits.get(name)
        if (credit !== undefined) credit.balance += creditPerAccepted
      }
      return
    }
    const problem = problemOf(error)
    const refusal = { problem, text: JSON.stringify(problem) }
    const [commandKey, tenantKey] = creditKeys(command, tenant)
    this.#startThrottling(tenantKey, refusal, error.code === 'rate-limited' || error.code === 'queue-full' ? creditBeforeFlood : 1)
    if (error.code !== 'rate-limited') this.#startThrottling(commandKey, refusal, initialCommandCredit)
  }

  #startThrottling(name: string, refusal: Refusal, balance: number): void {
    const credit = this.#credits.get(name)
    if (credit !== undefined) {
      credit.refusal = refusal
      return
    }
    this.#credits.set(name, { refusal, balance, refilledAt: this.#now() })
    const [first = ''] = this.#credits.keys()
    if (this.#credits.size > entriesMax) this.#credits.delete(first)
  }

  #refill(name: string, now: number): Credit | undefined {
    const credit = this.#credits.get(name)
    if (credit === undefined) return undefined
    credit.balance += (now - credit.refilledAt) * creditPerMs
    credit.refilledAt = now
    if (credit.balance < creditMax) return credit
    this.#credits.delete(name)
    return undefined
  }
}

/** Of the credit of a command, and of that of its tenant. Neither name has a slash: `authenticate.ts` has checked that of the command. */
const creditKeys = (command: string, tenant: string): [string, string] => [command, `${tenant}/${command}`]
