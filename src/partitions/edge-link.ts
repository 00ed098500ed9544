/**
 * The link from an edge to its node. If the app has partitions, the edge sends commands straight to their owners, on
 * whatever node they run. So no process handles all commands of a node. All other requests go to the node's agent.
 *
 * The choice is made once, when the app is first described. If the app gets partitions later, the agent routes this
 * edge's commands until the node restarts. A switch would let commands overtake those that the agent still has.
 */
import { LinkClient, type LinkClientOptions } from '../link/client.ts'
import { withTracing } from '../link/tracing.ts'
import { pause } from '../std/async/backoff.ts'
import { detach } from '../std/async/detach.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Router } from './router.ts'

const retryMs = 100
const pollMs = 20

export class EdgeLink extends LinkClient {
  readonly #lifetime = new Lifetime()
  #router: Router | null = null

  constructor(options: LinkClientOptions) {
    super(options)
    detach(this.#followRoutes())
  }

  async #followRoutes(): Promise<void> {
    const { layout, commands = [] } = await this.describe().catch(() => ({ layout: undefined, commands: [] }))
    if (layout === undefined || this.#lifetime.isClosed) return
    const router = new Router(layout, commands)
    const takeUnrouted = this.take
    this.#router = router
    this.take = withTracing((message, caller) => router.take(message, caller))
    const { signal } = this.#lifetime
    while (!signal.aborted) {
      try {
        const routes = await this.operations.routes(router.routes.version, router.hasUnreadCalls)
        if (routes && !signal.aborted) router.update(routes)
      } catch (error) {
        // A failover has taken the app back to the time before it had partitions.
        if (HeadraceError.is(error) && error.code === 'route-unknown') break
        // While the agent is unavailable, the known routes stay in use.
        await pause(retryMs, signal)
      }
    }
    router.close(new HeadraceError('not-ready'))
    this.take = takeUnrouted
  }

  /** Waits for the commands that this edge has routed. The node's agent cannot wait for them. */
  async finishCommands(ms: number): Promise<void> {
    const until = performance.now() + ms
    while ((this.#router?.commandCount ?? 0) > 0 && performance.now() < until) await pause(pollMs)
  }

  override close(reason?: HeadraceError): void {
    this.#lifetime.end()
    this.#router?.close(reason)
    super.close(reason)
  }
}
