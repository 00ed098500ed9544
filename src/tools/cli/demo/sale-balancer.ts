/** Runs HAProxy or nginx in front of the nodes of the flash sale. */
import { startBalancer } from '../../../components/balance/start.ts'
import { detach } from '../../../std/async/detach.ts'
import type { CliError } from '../shell/exit-codes.ts'
import type { SaleNodes } from './sale-nodes.ts'

export interface SaleBalancer {
  readonly url: string
  /** Resolves when the balancer has been updated to show the named node as draining or as ready. */
  waitForState(name: string, state: 'draining' | 'ready'): Promise<void>
  close(): Promise<void>
}

export async function openBalancer(
  program: 'haproxy' | 'nginx',
  nodes: SaleNodes,
  onCrash: (error: CliError | Error) => void,
): Promise<SaleBalancer> {
  const states = new Map<string, string>()
  const waiters = new Set<() => void>()
  const balance = await startBalancer({
    program,
    nodes: nodes.urls,
    adminToken: process.env['HEADRACE_ADMIN_TOKEN'],
    onNodes: (listed) => {
      states.clear()
      for (const { name, state } of listed) states.set(name, state)
      for (const check of waiters) check()
    },
  })
  detach(balance.failure.then(onCrash))
  return {
    url: balance.url as string,
    waitForState: (name, state) =>
      new Promise((resolve) => {
        const check = (): void => {
          if (states.get(name) !== state) return
          waiters.delete(check)
          resolve()
        }
        waiters.add(check)
        check()
      }),
    close: () => balance.close(),
  }
}
