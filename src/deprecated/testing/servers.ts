/**
 * The deprecated entry point `headrace/testing/servers`, which exports the servers that Headrace's own tests use. In
 * your tests, start the servers yourself or use `createTestApp`.
 */
export {
  /** @deprecated */ findProgram,
  /** @deprecated */ type ServerKind,
  /** @deprecated */ serverMissing,
} from '../../tools/dev-servers/binaries.ts'
export {
  /** @deprecated */ type MariadbServerOptions,
  /** @deprecated */ startMariadb,
} from '../../tools/dev-servers/mariadb.ts'
export {
  /** @deprecated */ type MemcachedServerOptions,
  /** @deprecated */ startMemcached,
} from '../../tools/dev-servers/memcached.ts'
export {
  /** @deprecated */ type PostgresServerOptions,
  /** @deprecated */ startPostgres,
} from '../../tools/dev-servers/postgres.ts'
export {
  /** @deprecated */ type RabbitmqServer,
  /** @deprecated */ type RabbitmqServerOptions,
  /** @deprecated */ startRabbitmq,
} from '../../tools/dev-servers/rabbitmq.ts'
export {
  /** @deprecated */ type RedisServerOptions,
  /** @deprecated */ startRedis,
} from '../../tools/dev-servers/redis.ts'
export type { /** @deprecated */ Server } from '../../tools/dev-servers/server-process.ts'
export { /** @deprecated */ freePort } from '../../std/net/free-port.ts'
