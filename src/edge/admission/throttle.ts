/**
 * Lets an edge refuse most of the commands that an overloaded owner would refuse. A refusal at the edge is very cheap,
 * and leaves the owner free to apply the commands that it has accepted.
 *
 * After the owner refuses a command, the edge tracks a credit balance for similar commands. Forwarding a command costs
 * one credit, and each command that the owner accepts earns slightly more than one credit. So the owner receives only
 * slightly more commands than it accepts. When the owner accepts more again, its responses raise the balance. The edges
 * need no other coordination, even on different nodes.
 *
 * This is adaptive throttling from chapter 21 of Site Reliability Engineering, with a credit balance instead of a
 * probability.
 *
 * There is one balance per command name, and one per tenant and command name. The first throttles many tenants that
 * each send one command. The second throttles a single heavy tenant without affecting the other tenants.
 *
 * An edge does not look up ids. All of its refusals are retryable, and say nothing about earlier attempts of the same
 * command.
 */
import type { Registry } from 'prom-client'
import { Counters } from '../../observe/counters-and-histograms.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import { type Problem, problemOf } from '../routes/problem-document.ts'

/** The throttling credit (how many more commands the edge may forward) that is earned for each command that the owner accepts. */
const creditPerAccepted = 1.2
/**
 * The throttling credit (how many commands the edge may still forward) that is added per millisecond. Without this
 * refill, an owner that accepts nothing for a while would never be sent a command again.
 */
const creditPerMs = 0.02
/**
 * The initial throttling credit (how many commands the edge may still forward) for a command name, after the owner
 * first refuses such a command. All tenants share this credit, and each tenant also has its own. The value is high
 * enough that a busy tenant runs out of its own credit before the other tenants are affected.
 */
const initialCommandCredit = 100
/**
 * A tenant's initial throttling credit (how many of its commands the edge may still forward) after a refusal whose
 * cause may last for hours. Only the owner can recognize a resent command, so the edge keeps forwarding commands unless
 * the tenant sends a flood of them.
 */
const creditBeforeFlood = 100
/**
 * When a balance of throttling credit (how many commands the edge may still forward) reaches this value, the balance is
 * deleted and its commands are no longer throttled.
 */
const creditMax = 1_000
/**
 * The maximum number of throttling credit balances. Each balance says how many more commands the edge may forward for
 * one command name, in total or for one tenant. Above this limit, the oldest balance is deleted.
 */
const entriesMax = 10_000

/** The error codes of a refusal that indicate an overload, in which the owner would also refuse similar commands. */
const overloadCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>(['overloaded', 'queue-full', 'queue-slow', 'rate-limited'])
/**
 * Names the limits whose refusals do not predict that other commands will be refused: the limit of a single key, and
 * the limit on id lookups for invalid commands. A refusal names its limit in `details.of`.
 */
const narrowLimits: ReadonlySet<unknown> = new Set(['key', 'lookups'])

/** A refusal from the owner, which the edge reuses as the response to the commands that it throttles. */
export interface Refusal {
  readonly problem: Problem
  /** The problem document, serialized as JSON. */
  readonly text: string
}

interface Credit {
  refusal: Refusal
  balance: number
  /** The time at which `balance` (how many commands the edge may still forward) was last refilled, on the monotonic clock. */
  refilledAt: number
}

export class Throttle {
  readonly #now: () => number
  readonly #refusals: Counters
  /** The throttling credit (how many commands the edge may still forward), keyed by `command` or by `tenant/command`. */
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

  /**
   * Returns the refusal to send if the command is throttled. Otherwise spends one unit of the throttling credit (how
   * many commands the edge may still forward) and returns null. The command should then be forwarded to the owner.
   */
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

  /**
   * Updates the throttling credit (how many commands the edge may still forward) from the owner's response to a
   * command. `error` is null if the owner accepted the command.
   */
  recordResult(command: string, tenant: string, error: HeadraceError | null): void {
    // The overload of one partition says nothing about the commands for the other partitions.
    const isNarrow = narrowLimits.has(error?.details?.['of']) || error?.details?.['partition'] !== undefined
    if (error === null || !overloadCodes.has(error.code) || isNarrow) {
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

/**
 * Returns the map keys of two throttling credit balances: the command name's and the tenant's. The keys cannot collide,
 * because neither a tenant nor a command name contains a slash. `authenticate.ts` has already checked the command name.
 */
const creditKeys = (command: string, tenant: string): [string, string] => [command, `${tenant}/${command}`]
