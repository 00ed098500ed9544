/** Reads the JSON bodies of the operators' routes. */
import type { FastifyInstance } from 'fastify'
import { HeadraceError } from '../../std/errors/errors.ts'
import { parseJson } from '../../std/json/parse-json.ts'

/** Makes the routes of an encapsulated Fastify instance accept only JSON, and receive it as text. */
export function receiveJsonAsText(fastify: FastifyInstance, bodyLimit: number): void {
  fastify.removeAllContentTypeParsers()
  fastify.addContentTypeParser('application/json', { parseAs: 'string', bodyLimit }, (_request, body, done) => done(null, body))
}

/** Throws 'body-missing' if the request has no body. */
export function parseJsonBody(body: string | undefined): unknown {
  if (body === undefined) throw new HeadraceError('body-missing')
  return parseJson(body, { name: 'The body' })
}
