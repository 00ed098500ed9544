import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { type AddressInfo, connect, Socket } from 'node:net'
import { join } from 'node:path'
import tls from 'node:tls'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { temporaryFolder } from '../../test/support/apps.ts'
import { captureWarnings } from '../../test/support/warnings.ts'
import type { Link } from '../link/contract.ts'
import { connectToPeer, listenForPeers } from './peers.ts'

const pass = { identity: 'b', psk: Buffer.alloc(32, 1) }
const host = '127.0.0.1'

/**
 * Creates a certificate for the unrelated host name `stranger.test`. The process is made to trust the certificate, as
 * if a trusted authority had signed it.
 */
function trustedCertificate(): { readonly key: Buffer; readonly cert: Buffer } {
  const folder = temporaryFolder()
  const [certificate, key] = [join(folder, 'stranger.crt'), join(folder, 'stranger.key')]
  const made = ['-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes', '-subj', '/CN=stranger.test']
  execFileSync('openssl', ['req', ...made, '-out', certificate, '-keyout', key], { stdio: 'ignore' })
  const cert = readFileSync(certificate)
  const { createSecureContext } = tls
  vi.spyOn(tls, 'createSecureContext').mockImplementation((options) => createSecureContext({ ...options, ca: cert }))
  onTestFinished(() => void vi.restoreAllMocks())
  return { key: readFileSync(key), cert }
}

const closed = (socket: Socket): Promise<void> => new Promise((resolve) => socket.on('error', () => {}).once('close', () => resolve()))

it.each(['1', '0'])(
  'a node exchanges no data with a server that has a certificate but not the key (NODE_TLS_REJECT_UNAUTHORIZED=%s)',
  async (rejects) => {
    // Capture the warning about this variable, but do not assert it. Node.js emits the warning only once per process, possibly in
    // an earlier test.
    captureWarnings(/NODE_TLS_REJECT_UNAUTHORIZED/)
    vi.stubEnv('NODE_TLS_REJECT_UNAUTHORIZED', rejects)
    onTestFinished(() => void vi.unstubAllEnvs())
    let received = ''
    const impostor = tls.createServer(trustedCertificate(), (socket) => {
      socket.on('error', () => {}).on('data', (data) => (received += String(data)))
      socket.write('welcome')
    })
    onTestFinished(() => void impostor.close())
    await once(impostor.listen(0, host), 'listening')
    const socket = connectToPeer({ host, port: (impostor.address() as AddressInfo).port }, pass)
    onTestFinished(() => void socket.destroy())
    socket.on('data', (data) => (received += String(data))).write('an order')
    await expect(once(socket, 'secureConnect')).rejects.toMatchObject({ code: 'link-broken' })
    await once(impostor.close(), 'close')
    expect(received).toBe('')
  },
)

describe('a node that listens for peers', () => {
  async function listening() {
    const isOpen = vi.fn(() => false)
    const link = { describe: async () => ({}) } as Link
    const peers = await listenForPeers(link, { host, port: 0 }, { isOpen, keyFor: (identity) => (identity === 'b' ? pass.psk : null) })
    onTestFinished(() => peers.close())
    return { port: peers.port, isOpen }
  }

  it('accepts a peer with the right key, and refuses peers with another key or a certificate', async () => {
    const { port, isOpen } = await listening()
    await closed(connectToPeer({ host, port }, { ...pass, psk: Buffer.alloc(32, 2) }))
    await closed(connectToPeer({ host, port }, { ...pass, psk: Buffer.alloc(0) }))
    await closed(connectToPeer({ host, port }, { ...pass, identity: 'c' }))
    const certificate = trustedCertificate()
    for (const maxVersion of ['TLSv1.3', 'TLSv1.2'] as const)
      await closed(tls.connect({ host, port, ...certificate, maxVersion, rejectUnauthorized: false }))
    expect(isOpen).not.toHaveBeenCalled()
    await closed(connectToPeer({ host, port }, pass).resume())
    expect(isOpen).toHaveBeenCalledOnce()
  })

  it('closes a connection that sends nothing before the handshake timeout', { timeout: 30_000 }, async () => {
    const { port, isOpen } = await listening()
    // Node.js times the TLS handshake with the socket's own timer, which fake timers do not affect. Shorten that timer instead.
    const { setTimeout } = Socket.prototype
    const shortened = vi.spyOn(Socket.prototype, 'setTimeout').mockImplementation(function (this: Socket, ms, expired) {
      return setTimeout.call(this, ms === 5_000 ? 10 : ms, expired)
    })
    onTestFinished(() => shortened.mockRestore())
    await closed(connect(port, host).resume())
    expect(isOpen).not.toHaveBeenCalled()
  })
})
