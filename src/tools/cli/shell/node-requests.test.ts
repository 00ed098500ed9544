/** Tests what the command line reports when the URL of a node responds with a redirect. */
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { expect, test } from 'vitest'
import { startShop } from '../../../../test/http/fixture.ts'
import { afterTest } from '../../../../test/support/apps.ts'
import { runPreflight } from '../load/preflight.ts'
import { createTransport } from '../load/transport.ts'
import { requestNode } from './node-requests.ts'

test('a redirect that breaks a request is reported with the correct URL, and other redirects are followed', async () => {
  const shop = await startShop()
  const server = createServer((request, response) => response.writeHead(301, { location: shop.url + request.url }).end())
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const transport = createTransport({ urls: [url], connections: 1, requestTimeoutMs: 10_000 })
  afterTest(() => server.close().closeAllConnections())
  afterTest(() => transport.close())
  const advice = `Use ${shop.url} as the url.`
  expect(await requestNode({ url }, 'GET', '/livez')).toMatchObject({ status: 200 })
  await expect(requestNode({ url }, 'POST', '/commands/echo.any')).rejects.toThrow(advice)
  await expect(runPreflight(transport, url, { command: 'echo.any', query: null })).rejects.toThrow(advice)
})
