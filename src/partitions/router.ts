/**
 * Sends each command to the owner of its partition. The router has one link per partition, which stays the same when the
 * partition moves. The link connects to the next owner, and resends the unanswered commands in their original order.
 *
 * When the number of partitions changes, the unanswered commands of each old link are routed again, also in order. The
 * commands of one key were all in one link, so they keep their order.
 */
import { connect, type Socket } from 'node:net'
import { byTenant, partitionOfValue, routingValueIn } from '../app/routing.ts'
import { connectToPeer, edgeIdentity } from '../cluster/peers.ts'
import { waitingMax, waitingUnitsMax } from '../cluster/pending-command.ts'
import type { Layout } from '../home/partition-contract.ts'
import { LinkClient } from '../link/client.ts'
import { type Caller, type CommandMessage, leave, type Settled, type Taken, unavailableMsMax } from '../link/contract.ts'
import type { OutboundCommand } from '../link/outbound-calls.ts'
import type { Route, Routes } from '../link/partition-contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'

function connectTo(route: Route | null): Socket | null {
  if (route === null) return null
  return 'path' in route ? connect(route.path) : connectToPeer(route, { identity: edgeIdentity, psk: Buffer.from(route.key, 'base64url') })
}

export class Router {
  commandCount = 0
  #routes: Routes
  #links: readonly LinkClient[]

  constructor(layout: Layout, commands: readonly string[]) {
    this.#routes = { ...layout, version: '', commands, owners: [] }
    this.#links = this.#openLinks()
  }

  get routes(): Routes {
    return this.#routes
  }

  get links(): readonly LinkClient[] {
    return this.#links
  }

  get hasUnreadCalls(): boolean {
    return this.#links.some(({ hasUnreadCalls }) => hasUnreadCalls)
  }

  #openLinks(): LinkClient[] {
    return Array.from(
      { length: this.#routes.count },
      (_, index) =>
        new LinkClient({
          unavailableMsMax,
          waitingMax,
          waitingUnitsMax,
          expectsOwner: true,
          limitsResends: true,
          connect: () => connectTo(this.#routes.owners[index] ?? null),
        }),
    )
  }

  update(routes: Routes): void {
    const [before, links] = [this.#routes, this.#links]
    this.#routes = routes
    if (routes.generation === before.generation && routes.count === before.count) {
      for (const [index, link] of links.entries())
        if (JSON.stringify(routes.owners[index]) !== JSON.stringify(before.owners[index] ?? null)) link.reconnect()
    } else {
      this.#links = this.#openLinks()
      for (const link of links) link.close(new HeadraceError('owner-changed'))
    }
  }

  /** Returns the `partitionBy` of a command, or undefined if no version of the app has defined the command. */
  ruleOf(command: string): string | undefined {
    const { rules } = this.#routes
    return Object.hasOwn(rules, command) ? rules[command] : undefined
  }

  /** Without a routing value, returns any partition that responds. Its owner then refuses the request with the real reason. */
  partitionOf(routingValue: string | null): number {
    if (routingValue !== null) return partitionOfValue(routingValue, this.#links.length)
    return Math.max(
      0,
      this.#links.findIndex((link) => !link.isUnresponsive),
    )
  }

  take(message: CommandMessage, caller: Caller): Taken {
    const rule = this.ruleOf(message.command)
    const value = routingValueIn(rule, message)
    const command = new RoutedCommand(this, message, caller, value, rule !== byTenant)
    this.commandCount += 1
    command.send()
    return command
  }

  /** The request is repeated if the number of partitions changes meanwhile. */
  async call<Result>(routingValue: string | null, request: (owner: LinkClient) => Promise<Result>): Promise<Result> {
    for (;;) {
      const links = this.#links
      try {
        return await request(links[this.partitionOf(routingValue)] as LinkClient)
      } catch (error) {
        if (links === this.#links) throw error
      }
    }
  }

  /** A 404 is final for the caller. During a deployment, the next owner of the partition may define the command. */
  explainUnknown(command: string, error: unknown): unknown {
    if (!HeadraceError.is(error) || error.code !== 'command-unknown' || !this.#routes.commands.includes(command)) return error
    return new HeadraceError(
      'not-ready',
      `The node that owns the partition does not define the command '${command}' yet. Retry the request.`,
    )
  }

  close(reason?: HeadraceError): void {
    for (const link of this.#links) link.close(reason)
  }
}

class RoutedCommand implements Caller, Taken {
  readonly routingValue: string | undefined
  readonly #router: Router
  readonly #caller: Caller
  readonly #value: string | null
  #message: CommandMessage
  #links: readonly LinkClient[] = []
  #partition = 0
  #handle: OutboundCommand | null = null
  #endWait: ((handle: Taken) => void) | null = null

  constructor(router: Router, message: CommandMessage, caller: Caller, value: string | null, isByField: boolean) {
    this.routingValue = isByField ? (value ?? undefined) : undefined
    this.#router = router
    this.#message = message
    this.#caller = caller
    this.#value = value
  }

  send(): void {
    const router = this.#router
    this.#links = router.links
    this.#partition = router.partitionOf(this.#value)
    this.#handle = (router.links[this.#partition] as LinkClient).send(this.#message, this)
    this.#endWait?.(this.#handle)
  }

  keep(): void {
    this.#endWait = (handle) => handle.keep()
    this.#handle?.keep()
  }

  leave(): void {
    this.#endWait = leave
    if (this.#handle !== null) leave(this.#handle)
  }

  settled(outcome: Settled): void {
    this.#router.commandCount -= 1
    this.#caller.settled(outcome)
  }

  kept(): void {
    this.#router.commandCount -= 1
    this.#caller.kept()
  }

  refused(error: HeadraceError): void {
    if (error.code === 'owner-changed' && this.#links !== this.#router.links) {
      this.#message = { ...this.#message, again: true }
      return this.send()
    }
    this.#router.commandCount -= 1
    const { code, message, details, retryAfterMs } = this.#router.explainUnknown(this.#message.command, error) as HeadraceError
    // A refusal that comes before the id was looked up says nothing about an earlier attempt.
    const isResent = this.#message.again || (this.#handle?.attempts ?? 0) > 1
    if (isResent && (code === 'stopping' || code === 'not-ready' || (code === 'overloaded' && this.#message.again)))
      this.#caller.refused(new HeadraceError('outcome-unknown'))
    else this.#caller.refused(new HeadraceError(code, message, { details: { ...details, partition: this.#partition }, retryAfterMs }))
  }
}
