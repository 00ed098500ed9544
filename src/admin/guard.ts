/**
 * Who may use the admin routes. With a token: whoever sends it, and nobody else.
 * Without one: whoever sends the key of the node (`key.ts`) straight from its machine.
 *
 * A loopback address proves nothing by itself: a proxy on the machine has one, and
 * so have its other users, and every page in its browser.
 */
import { createHash, timingSafeEqual } from 'node:crypto'
import type { FastifyInstance, FastifyRequest } from 'fastify'
import { HeadraceError } from '../std/errors.ts'
import { isLoopback } from '../std/loopback.ts'
import { errorMessage } from '../std/thrown.ts'
import { keyFileInWords, type Listener, loopbacksOf, newAdminKey, removeAdminKey, writeAdminKey } from './key.ts'

export interface GuardOptions {
  /** What callers must send as a bearer token. Default: none, and only the user who runs the node is let in. */
  readonly token?: string | undefined
  /** The key, where several processes share the port. Default: a new one. */
  readonly key?: string | undefined
}

/** Characters of a token; a shorter one could be guessed. */
const tokenLengthMin = 16
/** What a proxy or a browser adds to a request. */
const foreignFields = ['forwarded', 'x-forwarded-for', 'x-real-ip', 'via', 'origin', 'sec-fetch-site']

/** Refuses with 'admin-refused' on all routes of the instance, before a body is read. Throws 'option-invalid'. */
export function guard(fastify: FastifyInstance, { token, key = newAdminKey() }: GuardOptions): void {
  if (token !== undefined && (typeof token !== 'string' || token.length < tokenLengthMin))
    throw new HeadraceError('option-invalid', `The admin token must have at least ${tokenLengthMin} characters.`)
  const expected = digest(token ?? key)
  if (token === undefined) keepKey(fastify, key)
  fastify.addHook('onRequest', async (request) => {
    const sent = /^bearer +(.*)$/i.exec(request.headers.authorization ?? '')?.[1] ?? ''
    if (timingSafeEqual(digest(sent), expected) && (token !== undefined || isFromHere(request))) return
    throw new HeadraceError(
      'admin-refused',
      token === undefined ? keyWanted(request) : "Send the admin token of the node, as 'Authorization: Bearer TOKEN'.",
    )
  })
}

/** The file is there while the server listens. A node that cannot write it serves its callers all the same. */
function keepKey(fastify: FastifyInstance, key: string): void {
  let listeners: readonly Listener[] = []
  fastify.addHook('onListen', (done) => {
    listeners = fastify.addresses().flatMap((each) => (typeof each === 'string' ? [] : loopbacksOf(each)))
    try {
      for (const listener of listeners) writeAdminKey(listener, key)
    } catch (error) {
      fastify.log.warn(
        `Nobody can use /admin, since its key cannot be written (${errorMessage(error)}). Set XDG_STATE_HOME to a folder of this user, or give the node an admin token.`,
      )
    }
    done()
  })
  // While the port is still taken: afterwards the file may be that of the next node.
  fastify.addHook('preClose', (done) => {
    for (const listener of listeners) removeAdminKey(listener, key)
    done()
  })
}

function keyWanted(request: FastifyRequest): string {
  if (!isFromHere(request))
    return 'This node has no admin token, so it answers only on its own machine: at localhost or a loopback address, without a proxy or a browser. Call it there, or start it with an admin token and send that.'
  const { localAddress = '127.0.0.1', localPort = 0 } = request.socket
  const [listener = { address: '127.0.0.1', port: localPort }] = loopbacksOf({ address: localAddress, port: localPort })
  return `Send 'Authorization: Bearer KEY'. The user who runs the node has the key in ${keyFileInWords(listener)}.`
}

function digest(text: string): Buffer {
  return createHash('sha256').update(text).digest()
}

function isFromHere({ headers, socket }: FastifyRequest): boolean {
  // Anybody can let a name of theirs point to a loopback address.
  const host = /^(?:\[(.+)\]|([^:]+))(?::\d*)?$/.exec(headers.host ?? '')
  const name = (host?.[1] ?? host?.[2] ?? '').toLowerCase()
  return (
    isLoopback(socket.remoteAddress ?? '') &&
    (name === 'localhost' || isLoopback(name)) &&
    foreignFields.every((field) => headers[field] === undefined)
  )
}
