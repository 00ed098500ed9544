/**
 * Kills the processes of the seat app at random times, while buyers pay at about the time at which their holds end.
 * The app's own rows are then compared with what the buyers and the payment service have seen.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, test } from 'vitest'
import { createRandom } from '../../src/std/random.ts'
import { testSeed } from '../../src/testing/random-seed.ts'
import { type Node, post } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { afterTest } from '../support/apps.ts'
import { poll } from '../support/concurrent.ts'
import { repeatCount } from '../support/sample.ts'
import { deadLettersOf, ownerName, ownersOf, performersOf } from './nodes.ts'
import { layoutMissing, type Step, World } from './world.ts'

const killCount = repeatCount({ some: 4, all: 200 })
const buyerCount = 12
/** Each kill waits for this many new charges, so that it hits an app that is calling the service. */
const chargesPerKill = 10

class Sale {
  readonly nodes = new Map<string, Node>()
  /** For each accepted hold, whether its payment was accepted. */
  readonly holds = new Map<string, boolean>()
  /** The charges of the payment service, by idempotency key. */
  readonly charges = new Map<string, { readonly hold: string; readonly paid: boolean }>()
  isOpen = true
  isAbandoned = false
  readonly #world: World
  readonly #random = createRandom(testSeed)
  /** Shrinks after a payment in time, and grows after a late one, so that payments race with the ends of holds on any machine. */
  #holdMs = 10

  constructor(world: World) {
    this.#world = world
    world.respond = async ({ key, subject }) => {
      if (!this.charges.has(key)) this.charges.set(key, { hold: subject, paid: this.#random.chance(0.7) })
      await sleep(this.#random.next() * 50)
      // Some calls fail although the charge has been made.
      return this.#random.chance(0.1) ? null : (this.charges.get(key) as object)
    }
  }

  async startNode(name: string): Promise<void> {
    this.nodes.set(name, await this.#world.startNode(name, { CRON: '* * * * * *' }))
  }

  /** Tries each seat several times, so that the name of a hold's follow-up is reused. */
  async buy(buyer: number): Promise<void> {
    for (let turn = 0; this.isOpen; turn++) {
      const input = { seat: `${buyer}-${Math.floor(turn / 3)}`, hold: `${buyer}-${turn}`, forMs: Math.ceil(this.#holdMs) }
      if (!(await this.#isAccepted('seat.hold', input))) continue
      await sleep(this.#random.next() * 60)
      const isPaying = await this.#isAccepted('seat.pay', input)
      this.holds.set(input.hold, isPaying)
      this.#holdMs = Math.min(this.#holdMs * (isPaying ? 0.9 : 1.2), 5_000)
    }
  }

  async #isAccepted(command: string, input: { readonly hold: string }): Promise<boolean> {
    while (!this.isAbandoned) {
      const response = await post(this.#random.pick([...this.nodes.values()]).url, command, input.hold, input).catch(() => null)
      const status = response?.body['status']
      if (status === 'committed' || status === 'rejected') return status === 'committed'
      await sleep(50)
    }
    return false
  }

  async waitForCharges(): Promise<void> {
    const wanted = this.charges.size + chargesPerKill
    await poll(() => this.charges.size, { interval: 5 }).toBeGreaterThanOrEqual(wanted)
  }

  /** Kills a part of the node that owns home. A whole node is started again. */
  async kill(part: 'node' | 'owner' | 'performer'): Promise<void> {
    const [first] = this.nodes.values()
    await poll(() => ownerName(first as Node)).toBeDefined()
    const name = (await ownerName(first as Node)) ?? 'a'
    const node = this.nodes.get(name) as Node
    const pidsOf = part === 'performer' ? performersOf : ownersOf
    await poll(() => pidsOf(node)).not.toEqual([])
    for (const pid of pidsOf(node).slice(0, 1)) process.kill(pid, 'SIGKILL')
    if (part !== 'node') return
    await node.stop('SIGKILL')
    await this.startNode(name)
  }

  /** Returns the steps that each hold must have, according to the buyers and the payment service. */
  expectedSteps(): Record<string, string[]> {
    const paid = new Map([...this.charges.values()].map((charge) => [charge.hold, charge.paid]))
    const endOf = (hold: string, isPaying: boolean): string[] =>
      isPaying ? ['paying', paid.get(hold) ? 'sold' : 'declined'] : ['released']
    return Object.fromEntries([...this.holds].map(([hold, isPaying]) => [hold, ['held', ...endOf(hold, isPaying)]]))
  }
}

function stepsByHold(steps: readonly Step[]): Record<string, string[]> {
  const kinds: Record<string, string[]> = {}
  for (const { kind, subject } of steps) if (kind !== 'tick') kinds[subject] = [...(kinds[subject] ?? []), kind]
  return kinds
}

describe.concurrent(`after ${killCount} random kills`, () => {
  for (const [layout, names] of [
    ['one SQLite file', ['a']],
    ['PostgreSQL', ['a', 'b']],
  ] as const) {
    const missing = layoutMissing(layout)
    const name = `each hold has ended once, each charge was made once, and each scheduled time has fired at most once, on ${layout}`
    test.skipIf(missing !== null)(name + skipSuffix(missing), { timeout: 200_000 + killCount * 20_000 }, async ({ annotate }) => {
      const world = await World.create('seats', layout)
      const sale = new Sale(world)
      afterTest(() => Object.assign(sale, { isOpen: false, isAbandoned: true }))
      await Promise.all(names.map((each) => sale.startNode(each)))
      const buyers = Array.from({ length: buyerCount }, (_, buyer) => sale.buy(buyer))
      const random = createRandom(testSeed)
      for (let kill = 0; kill < killCount; kill++) {
        await sale.waitForCharges()
        await sleep(random.next() * 500)
        await sale.kill(kill === 0 ? 'node' : random.pick(['node', 'node', 'owner', 'owner', 'performer'] as const))
      }
      const lastKillAt = Date.now()
      await sale.waitForCharges()
      sale.isOpen = false
      await Promise.all(buyers)

      const ticksOf = (all: readonly Step[]): number[] => all.filter(({ kind }) => kind === 'tick').map(({ subject }) => Number(subject))
      await poll(() => world.read("select * from seat where state in ('held', 'paying')")).toEqual([])
      await poll(async () => ticksOf(await world.steps()).at(-1) ?? 0).toBeGreaterThan(lastKillAt)
      expect(await deadLettersOf(sale.nodes.get('a') as Node)).toEqual([])
      const steps = await world.steps()
      const holdsWith = (...kinds: string[]): Step[] => steps.filter(({ kind }) => kinds.includes(kind))
      expect(stepsByHold(steps)).toEqual(sale.expectedSteps())
      expect([...sale.charges].map(([key, { hold }]) => `${hold} ${key}`).sort()).toEqual(
        holdsWith('sold', 'declined')
          .map(({ id, subject }) => `${subject} ${id}`)
          .sort(),
      )
      const soldSeats = await world.read<{ hold: string }>("select hold from seat where state = 'sold'")
      expect(new Set(soldSeats.map(({ hold }) => hold))).toEqual(new Set(holdsWith('sold').map(({ subject }) => subject)))
      const ticks = ticksOf(steps)
      expect(ticks).toEqual([...new Set(ticks)].sort((a, b) => a - b))
      expect(holdsWith('released').length, 'some payments must come too late').toBeGreaterThan(0)

      if (killCount < 100) return
      const counts = ['held', 'released', 'sold', 'declined', 'tick'].map((kind) => `${holdsWith(kind).length} ${kind}`)
      await annotate(`${counts.join(', ')}, ${sale.charges.size} charges in ${world.calls.length} calls`)
    })
  }
})
