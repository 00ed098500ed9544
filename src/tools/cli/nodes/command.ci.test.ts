/** Tests how `headrace nodes` displays the list of nodes that a server returns. */
import { fastify } from 'fastify'
import { expect, test } from 'vitest'
import { headrace } from '../../../../test/cli/headrace.ts'

test('a standby node is shown as standby, regardless of the lag that it reports', async ({ onTestFinished }) => {
  const server = fastify()
  onTestFinished(() => server.close())
  const node = { url: null, state: 'ready', version: '0.4.0', silentMs: 5 }
  const nodes = [
    { ...node, name: 'web-1', owner: true, epoch: 3, lag: 0 },
    { ...node, name: 'web-2', owner: false, epoch: null, lag: 454 },
  ]
  server.get('/admin/nodes', async () => ({ nodes }))
  const url = await server.listen({ host: '127.0.0.1', port: 0 })
  const { stdout } = await headrace(['nodes', '--url', url])
  expect(stdout.split('\n').map((line) => line.trim().split(/ {2,}/))).toEqual([
    ['node', 'state', 'role', 'version', 'url'],
    ['web-1', 'ready', 'owner, epoch 3', '0.4.0', '–'],
    ['web-2', 'ready', 'standby', '0.4.0', '–'],
    [''],
  ])
})
