/** A simulated queue server, together with the programs that consume events from it. */
import { Postgres } from '../postgres/server.ts'
import type { Rule } from '../rules/rule.ts'
import type { Action } from '../workload/caller.ts'
import { publish } from '../workload/published.ts'
import type { Process, World } from '../world.ts'
import { type Component, Program } from '../programs.ts'
import { createListener } from './listener.ts'
import { type Queues, queuesOf, type QueueUsage } from './queues.ts'

const listenersCount = 2

export class QueueComponent implements Component {
  readonly server = new Postgres('queue', {})
  readonly programs: readonly Program[]
  /** True if the app's commands emit events. */
  readonly emits: boolean
  /** The extra actions that callers perform in addition to their usual requests. */
  readonly actions: readonly Action[]
  /** Creates the queue options for an app that is starting. */
  readonly queues: () => Queues
  readonly #world: World
  readonly #received = new Set<string>()

  constructor(world: World, outside: Process, rules: Required<Rule>, usage: QueueUsage) {
    const { commands, events } = usage
    this.#world = world
    this.emits = events
    this.actions = commands ? [publish, publish, publish, publish] : []
    this.queues = () => queuesOf(usage)
    const trackingRules: Required<Rule> = {
      ...rules,
      eventReceived: (event) => {
        this.#received.add(event.command)
        rules.eventReceived(event)
      },
    }
    const listen = createListener(world, trackingRules)
    this.programs = events
      ? Array.from({ length: listenersCount }, (_, n) => new Program(world, outside, `listener-${n + 1}`, `10.0.2.${n + 1}`, listen))
      : []
  }

  /** Resolves when the consumers have received the events of `count()` commands, or when the timeout expires. */
  async waitForEvents(count: () => number, timeoutMs: number): Promise<void> {
    const since = this.#world.now
    while (this.emits && this.#received.size < count() && this.#world.now - since < timeoutMs) await this.#world.sleep(100)
  }
}
