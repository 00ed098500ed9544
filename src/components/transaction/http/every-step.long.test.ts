/** Injects a fault at every step of the first call that an HTTP client makes to a service, while a second call is queued behind it. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { onTestFinished, test } from 'vitest'
import { injectAtEveryStep, type Fault } from '../../../../test/support/every-step.ts'
import { settleAllOrThrow } from '../orchestrator/owned-run.ts'
import { createHttpClient } from './client.ts'

const faults: Fault[] = ['close', 'abort', 'cut', 'silence', 'silence-and-close']

test.each(faults)("the HTTP client survives '%s' at every step", async (fault) => {
  const server = createServer((_, response) => response.setHeader('content-type', 'application/json').end('{}')).listen(0, '127.0.0.1')
  await once(server, 'listening')
  onTestFinished(() => void server.close())
  await injectAtEveryStep(fault, {
    port: (server.address() as AddressInfo).port,
    open(port) {
      const url = `http://127.0.0.1:${port}`
      const client = createHttpClient({ allow: [url], callsMax: 1, retriesMax: 1, timeoutMs: fault === 'silence' ? 300 : 30_000 })
      const call = (signal: AbortSignal) =>
        client.call({ url, gid: 'a_1', branch: 'b', operation: 'do', attempt: 1, idempotencyKey: 'k', signal })
      return { call: (signal) => settleAllOrThrow([call(signal), call(signal)]), close: () => client.close() }
    },
  })
})
