/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_branch` (
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `participant` varchar(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `ending` varchar(9) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `session` bigint(20) unsigned NOT NULL,
  `at` timestamp(3) NOT NULL DEFAULT current_timestamp(3),
  PRIMARY KEY (`gid`,`participant`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_decision` (
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `verdict` varchar(6) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `participants` text NOT NULL,
  `decided_at` bigint(20) NOT NULL,
  PRIMARY KEY (`gid`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `headrace_decision` VALUES ('claim_aq0b2i','abort','[\"jih9spz2znoz\"]',1577836800806);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_meta` (
  `name` varchar(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `value` varchar(64) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `headrace_meta` VALUES ('version','1');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_partition` (
  `deployment` varbinary(255) NOT NULL,
  `partition` int(10) unsigned NOT NULL,
  `epoch` bigint(20) unsigned NOT NULL,
  PRIMARY KEY (`deployment`,`partition`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `headrace_partition` VALUES (0x6A69683973707A327A6E6F7A2F6F7264657273,0,2);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `moves` (
  `position` bigint(20) NOT NULL,
  `sku` varchar(64) NOT NULL,
  `units` bigint(20) NOT NULL,
  PRIMARY KEY (`position`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `orders` (
  `position` bigint(20) NOT NULL,
  `id` varchar(128) NOT NULL,
  `tenant` varchar(64) NOT NULL,
  PRIMARY KEY (`position`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `orders` VALUES (1,'sold','default');
INSERT INTO `orders` VALUES (3,'acme','acme');
