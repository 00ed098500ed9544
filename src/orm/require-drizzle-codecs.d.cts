export function requireDrizzleCodecs(engine: 'postgres' | 'mysql' | 'sqlite'): object
