/** Options for a Fastify instance that serves only Headrace's routes, none of which has a JSON Schema. */
import type { FastifyServerOptions } from 'fastify'
import { HeadraceError } from '../../std/errors/errors.ts'

function refuse(): never {
  throw new HeadraceError('internal', 'A route has a JSON Schema, but this server was created without schema compilers.')
}

/** Supplies stub schema compilers. Without them, Fastify loads its default compilers, which consist of about 100 modules. */
export const withoutSchemas: Pick<FastifyServerOptions, 'schemaController'> = {
  schemaController: { compilersFactory: { buildValidator: refuse, buildSerializer: refuse } },
}
