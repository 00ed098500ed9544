/** `headrace/testing/servers`: the servers of Headrace's own tests. Start those of your tests yourself, or use `createTestApp`. */
export {
  /** @deprecated */ findProgram,
  /** @deprecated */ type ServerKind,
  /** @deprecated */ serverMissing,
} from '../../testing/servers/binaries.ts'
export {
  /** @deprecated */ type MariadbServerOptions,
  /** @deprecated */ startMariadb,
} from '../../testing/servers/mariadb.ts'
export {
  /** @deprecated */ type MemcachedServerOptions,
  /** @deprecated */ startMemcached,
} from '../../testing/servers/memcached.ts'
export {
  /** @deprecated */ type PostgresServerOptions,
  /** @deprecated */ startPostgres,
} from '../../testing/servers/postgres.ts'
export {
  /** @deprecated */ type RabbitmqServer,
  /** @deprecated */ type RabbitmqServerOptions,
  /** @deprecated */ startRabbitmq,
} from '../../testing/servers/rabbitmq.ts'
export {
  /** @deprecated */ type RedisServerOptions,
  /** @deprecated */ startRedis,
} from '../../testing/servers/redis.ts'
export {
  /** @deprecated */ freePort,
  /** @deprecated */ type Server,
} from '../../testing/servers/server-process.ts'
