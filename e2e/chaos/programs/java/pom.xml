<?xml version="1.0" encoding="UTF-8"?>
<!-- Maven only resolves the dependencies. build.sh compiles the workload with javac. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>quorate</groupId>
  <artifactId>jetcd-workload</artifactId>
  <version>0.0.0</version>

  <properties>
    <jetcd.version>0.8.6</jetcd.version>
  </properties>

  <dependencies>
    <dependency>
      <groupId>io.etcd</groupId>
      <artifactId>jetcd-core</artifactId>
      <version>${jetcd.version}</version>
    </dependency>
    <!-- Prints jetcd's log, which reports its retries. -->
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-simple</artifactId>
      <version>2.0.17</version>
    </dependency>
  </dependencies>
</project>
