/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_branch` (
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `participant` varchar(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `committed` tinyint(1) NOT NULL,
  `session` bigint(20) unsigned NOT NULL,
  `at` timestamp(3) NOT NULL DEFAULT current_timestamp(3),
  PRIMARY KEY (`gid`,`participant`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `headrace_branch` VALUES ('barrier','runs',1,5,'2027-01-10 01:24:45.239');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_1','runs',1,5,'2027-01-10 01:24:45.257');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_10','runs',1,7,'2027-01-10 01:24:45.481');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_11','runs',1,7,'2027-01-10 01:24:45.487');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_12','runs',1,7,'2027-01-10 01:24:45.490');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_13','runs',1,7,'2027-01-10 01:24:45.495');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_14','runs',1,7,'2027-01-10 01:24:45.500');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_2','runs',1,7,'2027-01-10 01:24:45.278');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_3','runs',1,7,'2027-01-10 01:24:45.298');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_4','runs',1,7,'2027-01-10 01:24:45.309');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_5','runs',1,7,'2027-01-10 01:24:45.319');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_6','runs',1,7,'2027-01-10 01:24:45.326');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_7','runs',1,7,'2027-01-10 01:24:45.336');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_8','runs',1,7,'2027-01-10 01:24:45.342');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_9','runs',1,7,'2027-01-10 01:24:45.349');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_a','runs',1,7,'2027-01-10 01:24:45.354');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_b','runs',1,7,'2027-01-10 01:24:45.359');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_c','runs',1,7,'2027-01-10 01:24:45.363');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_d','runs',1,7,'2027-01-10 01:24:45.368');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_e','runs',1,7,'2027-01-10 01:24:45.372');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_f','runs',1,7,'2027-01-10 01:24:45.378');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_g','runs',1,7,'2027-01-10 01:24:45.382');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_h','runs',1,7,'2027-01-10 01:24:45.386');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_i','runs',1,7,'2027-01-10 01:24:45.392');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_j','runs',1,7,'2027-01-10 01:24:45.396');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_k','runs',1,7,'2027-01-10 01:24:45.400');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_l','runs',1,7,'2027-01-10 01:24:45.405');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_m','runs',1,7,'2027-01-10 01:24:45.409');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_n','runs',1,7,'2027-01-10 01:24:45.413');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_o','runs',1,7,'2027-01-10 01:24:45.420');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_p','runs',1,7,'2027-01-10 01:24:45.425');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_q','runs',1,7,'2027-01-10 01:24:45.430');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_r','runs',1,7,'2027-01-10 01:24:45.434');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_s','runs',1,7,'2027-01-10 01:24:45.438');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_t','runs',1,7,'2027-01-10 01:24:45.443');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_u','runs',1,7,'2027-01-10 01:24:45.448');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_v','runs',1,7,'2027-01-10 01:24:45.453');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_w','runs',1,7,'2027-01-10 01:24:45.458');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_x','runs',1,7,'2027-01-10 01:24:45.462');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_y','runs',1,7,'2027-01-10 01:24:45.470');
INSERT INTO `headrace_branch` VALUES ('sagalog_3985588705dc1d44_z','runs',1,7,'2027-01-10 01:24:45.476');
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
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_epoch` (
  `deployment` varchar(200) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `part` bigint(20) NOT NULL,
  `epoch` bigint(20) NOT NULL,
  PRIMARY KEY (`deployment`,`part`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_meta` (
  `name` varchar(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `value` bigint(20) NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `headrace_meta` VALUES ('tables',1);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `saga_barrier` (
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `branch` varchar(40) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `operation` varchar(16) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `by_operation` varchar(16) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `answer` longtext DEFAULT NULL,
  `at` bigint(20) NOT NULL,
  PRIMARY KEY (`gid`,`branch`,`operation`),
  KEY `saga_barrier_at` (`at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `saga_barrier` VALUES ('cancelled','book','cancel','cancel',NULL,1799544285236);
INSERT INTO `saga_barrier` VALUES ('cancelled','book','try','cancel',NULL,1799544285234);
INSERT INTO `saga_barrier` VALUES ('tried','book','try','try','\"seat 7\"',1799544285225);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `saga_owner` (
  `owner` varchar(100) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `beats` bigint(20) NOT NULL,
  PRIMARY KEY (`owner`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `saga_owner` VALUES ('vm:14071:df9bf7a513af',1);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `saga_record` (
  `id` varchar(128) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `seq` bigint(20) NOT NULL,
  `body` longtext NOT NULL,
  PRIMARY KEY (`id`,`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `saga_record` VALUES ('saga-done',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-done',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"do\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('saga-done',3,'{\"kind\":\"call\",\"branch\":\"send\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-done',4,'{\"kind\":\"done\",\"branch\":\"send\",\"operation\":\"do\",\"result\":\"sent\"}');
INSERT INTO `saga_record` VALUES ('saga-middle',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-middle',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"do\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('saga-middle',3,'{\"kind\":\"call\",\"branch\":\"send\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-parked',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-parked',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"do\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('saga-parked',3,'{\"kind\":\"call\",\"branch\":\"send\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-parked',4,'{\"kind\":\"call\",\"branch\":\"send\",\"operation\":\"do\",\"attempt\":2,\"previousError\":{\"branch\":\"send\",\"operation\":\"do\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}}');
INSERT INTO `saga_record` VALUES ('saga-parked',5,'{\"kind\":\"parked\",\"error\":{\"branch\":\"send\",\"operation\":\"do\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}}');
INSERT INTO `saga_record` VALUES ('tcc-done',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"try\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-done',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"try\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('tcc-done',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('tcc-done',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"confirm\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-done',5,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"confirm\"}');
INSERT INTO `saga_record` VALUES ('tcc-middle',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"try\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-middle',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"try\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('tcc-middle',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('tcc-middle',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"confirm\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-parked',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"try\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-parked',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"try\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('tcc-parked',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('tcc-parked',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"confirm\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-parked',5,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"confirm\",\"attempt\":2,\"previousError\":{\"branch\":\"book\",\"operation\":\"confirm\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}}');
INSERT INTO `saga_record` VALUES ('tcc-parked',6,'{\"kind\":\"parked\",\"error\":{\"branch\":\"book\",\"operation\":\"confirm\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}}');
INSERT INTO `saga_record` VALUES ('three-done',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"can-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-done',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"can-commit\"}');
INSERT INTO `saga_record` VALUES ('three-done',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('three-done',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"pre-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-done',5,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"pre-commit\"}');
INSERT INTO `saga_record` VALUES ('three-done',6,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-done',7,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"do-commit\"}');
INSERT INTO `saga_record` VALUES ('three-middle',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"can-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-middle',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"can-commit\"}');
INSERT INTO `saga_record` VALUES ('three-middle',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('three-middle',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"pre-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-middle',5,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"pre-commit\"}');
INSERT INTO `saga_record` VALUES ('three-middle',6,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-parked',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"can-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-parked',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"can-commit\"}');
INSERT INTO `saga_record` VALUES ('three-parked',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('three-parked',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"pre-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-parked',5,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"pre-commit\"}');
INSERT INTO `saga_record` VALUES ('three-parked',6,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-parked',7,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do-commit\",\"attempt\":2,\"previousError\":{\"branch\":\"book\",\"operation\":\"do-commit\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}}');
INSERT INTO `saga_record` VALUES ('three-parked',8,'{\"kind\":\"parked\",\"error\":{\"branch\":\"book\",\"operation\":\"do-commit\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}}');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `saga_run` (
  `id` varchar(128) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `name` varchar(81) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `input` longtext NOT NULL,
  `status` varchar(9) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `owner` varchar(100) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) NOT NULL,
  `records` bigint(20) NOT NULL,
  `error` longtext DEFAULT NULL,
  `started_at` bigint(20) NOT NULL,
  `changed_at` bigint(20) NOT NULL,
  PRIMARY KEY (`id`),
  KEY `saga_run_open` (`status`,`owner`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `saga_run` VALUES ('saga-done','saga/saga','shop_f6b1f542ce27b65a34734097d678d36e','{\"state\":\"done\"}','completed','',1,4,NULL,1799544285270,1799544285316);
INSERT INTO `saga_run` VALUES ('saga-middle','saga/saga','shop_8d1d0896d357295e844ae9bb5568b0a2','{\"state\":\"middle\"}','running','vm:14071:df9bf7a513af',1,3,NULL,1799544285355,1799544285364);
INSERT INTO `saga_run` VALUES ('saga-parked','saga/saga','shop_4be001b6a186b47fed31bd0f9d4a8d0c','{\"state\":\"parked\"}','parked','',1,5,'{\"branch\":\"send\",\"operation\":\"do\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}',1799544285322,1799544285350);
INSERT INTO `saga_run` VALUES ('tcc-done','tcc/tcc','shop_be9d014744788d5cc10e4c29c71a441b','{\"state\":\"done\"}','completed','',1,5,NULL,1799544285369,1799544285383);
INSERT INTO `saga_run` VALUES ('tcc-middle','tcc/tcc','shop_77ec268e205abcd2343e76c96d4e4983','{\"state\":\"middle\"}','running','vm:14071:df9bf7a513af',1,4,NULL,1799544285410,1799544285421);
INSERT INTO `saga_run` VALUES ('tcc-parked','tcc/tcc','shop_90794d4d3c3b564c01b29eb46bfa3151','{\"state\":\"parked\"}','parked','',1,6,'{\"branch\":\"book\",\"operation\":\"confirm\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}',1799544285388,1799544285406);
INSERT INTO `saga_run` VALUES ('three-done','three-phase/three','shop_02bbc6c0e0be37e29608f9b839c9b48b','{\"state\":\"done\"}','completed','',1,7,NULL,1799544285426,1799544285445);
INSERT INTO `saga_run` VALUES ('three-middle','three-phase/three','shop_59454d84779c82eec341c0e7bfde7223','{\"state\":\"middle\"}','running','vm:14071:df9bf7a513af',1,6,NULL,1799544285482,1799544285496);
INSERT INTO `saga_run` VALUES ('three-parked','three-phase/three','shop_6e328a9838f0dfe0b8c50d85eb5357fc','{\"state\":\"parked\"}','parked','',1,8,'{\"branch\":\"book\",\"operation\":\"do-commit\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}',1799544285450,1799544285478);
