/** Tests what the command line does with the list of nodes that a server returns. */
import { fastify } from 'fastify'
import { expect, test } from 'vitest'
import { headrace } from '../../../../test/cli/headrace.ts'
import { version } from '../../../process/package-info.ts'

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

test('a subcommand refuses a node of another version before it acts', async ({ onTestFinished }) => {
  const server = fastify()
  onTestFinished(() => server.close())
  let drops = 0
  server.get('/admin/nodes', async () => ({ nodes: [{ name: 'web-1', state: 'ready', version: '0.4.0' }] }))
  server.post('/admin/dead-letters/1/drop', async () => ({ position: 1, done: 'drop', drops: ++drops }))
  const url = await server.listen({ host: '127.0.0.1', port: 0 })
  const { code, stderr } = await headrace(['dlq', 'drop', '1', '--url', url])
  expect([code, drops]).toEqual([1, 0])
  expect(stderr).toContain(`runs Headrace 0.4.0, and this command line is Headrace ${version}`)
})
