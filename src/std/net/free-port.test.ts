import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { type AddressInfo, createServer } from 'node:net'
import { promisify } from 'node:util'
import { expect, onTestFinished, test } from 'vitest'
import { freePort, reservePort } from './free-port.ts'

const rangeFile = '/proc/sys/net/ipv4/ip_local_port_range'
const hasDefaultRange = !existsSync(rangeFile) || Number.parseInt(readFileSync(rangeFile, 'utf8'), 10) >= 32_768

const freePorts = (count: number): Promise<number[]> => Promise.all(Array.from({ length: count }, () => freePort()))

async function listen(port: number): Promise<number> {
  const server = createServer().listen(port, '127.0.0.1')
  onTestFinished(() => void server.close())
  await once(server, 'listening')
  return (server.address() as AddressInfo).port
}

/** Calls `freePort` in a new process, which must exit by itself although it has reserved ports. */
async function freePortsOfAnotherProcess(count: number): Promise<number[]> {
  const module = new URL('../../../dist/std/net/free-port.js', import.meta.url)
  const script = `import { freePort } from '${module}'
    console.log(JSON.stringify(await Promise.all(Array.from({ length: ${count} }, () => freePort()))))`
  return JSON.parse((await promisify(execFile)(process.execPath, ['--input-type=module', '--eval', script])).stdout)
}

test.runIf(hasDefaultRange)('a free port stays free while other servers listen on port 0', async () => {
  const ports = await freePorts(300)
  await Promise.all(Array.from({ length: 300 }, () => listen(0)))
  expect(await Promise.all(ports.map(listen))).toEqual(ports)
})

test('a port is not returned twice, not even to another process', async () => {
  const ports = [...(await freePorts(300)), ...(await freePortsOfAnotherProcess(300))]
  expect(new Set(ports).size).toBe(600)
})

test('a port on which a server listens cannot be reserved', async () => {
  expect(await reservePort(await listen(0))).toBe(false)
})

test.runIf(existsSync('/proc/self/fd'))('a process that keeps asking for ports does not keep opening more files', async () => {
  await freePorts(600)
  const openFiles = readdirSync('/proc/self/fd').length
  await freePorts(600)
  expect(readdirSync('/proc/self/fd').length).toBeLessThan(openFiles + 100)
})
