import { execFile } from 'node:child_process'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { type AddressInfo, createServer } from 'node:net'
import { promisify } from 'node:util'
import { expect, onTestFinished, test } from 'vitest'
import { freePort, reservePort } from './free-port.ts'

const rangeFile = '/proc/sys/net/ipv4/ip_local_port_range'
const hasDefaultRange = !existsSync(rangeFile) || Number.parseInt(readFileSync(rangeFile, 'utf8'), 10) >= 32_768

async function freePorts(count: number): Promise<number[]> {
  const ports: number[] = []
  while (ports.length < count) ports.push(await freePort())
  return ports
}

async function listen(port: number): Promise<number> {
  const server = createServer().listen(port, '127.0.0.1')
  onTestFinished(() => void server.close())
  await once(server, 'listening')
  return (server.address() as AddressInfo).port
}

test.runIf(hasDefaultRange)('a free port stays free while other servers listen on port 0', async () => {
  const ports = await freePorts(150)
  await Promise.all(Array.from({ length: 300 }, () => listen(0)))
  expect(await Promise.all(ports.map(listen))).toEqual(ports)
})

test('a free port is reserved against this process and against others, and a reservation keeps no process alive', async () => {
  const port = await freePort()
  expect(await reservePort(port)).toBe(false)
  const script = `import { freePort, reservePort } from '${new URL('../../../dist/std/net/free-port.js', import.meta.url)}'
    await freePort()
    process.stdout.write(String(await reservePort(${port})))`
  expect((await promisify(execFile)(process.execPath, ['--input-type=module', '--eval', script])).stdout).toBe('false')
})

test('a port on which a server listens cannot be reserved', async () => {
  expect(await reservePort(await listen(0))).toBe(false)
})

test('the reservation leaves the port usable for UDP too', async () => {
  const [port, socket] = [await freePort(), createSocket('udp4')]
  onTestFinished(() => void socket.close())
  await once(socket.bind(port, '127.0.0.1'), 'listening')
  expect(socket.address().port).toBe(port)
})

test.runIf(existsSync('/proc/self/fd'))('a process that keeps asking for ports does not keep opening more files', async () => {
  await freePorts(200)
  const openFiles = readdirSync('/proc/self/fd').length
  await freePorts(300)
  expect(readdirSync('/proc/self/fd').length).toBeLessThan(openFiles + 100)
})
